//! Channels that a real nats-streaming-server has stored (`stores/make.mjs`) come into a store, with durable subscriptions
//! where they were. Damage is named, and the rest comes.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use prost::Message as _;
use serde_json::json;
use tempfile::TempDir;

use crate::streaming::released::unpack;
use crate::streaming::stan::{Stan, channel_state, sequences, streaming_on_files, texts};
use crate::streaming::wire::{Ack, MsgProto};
use crate::support::scripts::KillOnDrop;
use crate::support::{Finished, Server, leat_command, require, run_with, shard_suite, skip_on_peer};

shard_suite!(one_shard = 1, three_shards = 3 => {
    everything_is_where_it_was,
    what_is_encrypted_needs_its_key,
    connected_clients_go_on,
});

const KEY: &str = "NATS_STREAMING_ENCRYPTION_KEY";
/// Bytes of an inbox as clients and the server make them.
const INBOX_BYTES: usize = 29;

/// The folder of a server that was stopped, and one for the store.
fn unpacked(name: &str) -> (TempDir, PathBuf, PathBuf) {
    let dir = TempDir::new().expect("a temporary directory should be creatable");
    unpack(name, dir.path());
    let (from, to) = (dir.path().join("store"), dir.path().join("new"));
    (dir, from, to)
}

fn import(from: &Path, to: &Path, variables: &[(&str, &str)]) -> Finished {
    let [from, to] = [from, to].map(|path| path.to_str().expect("temporary paths are text"));
    run_with(&["store", "import", from, "--store_dir", to], variables)
}

fn serve(shards: usize, store: &Path) -> Server {
    streaming_on_files(shards).args(&["-dir", store.to_str().expect("text")]).start()
}

fn everything_is_where_it_was(shards: usize) {
    skip_on_peer("everything_is_where_it_was");
    let (_dir, from, to) = unpacked("nats-streaming");
    let imported = import(&from, &to, &[]);
    let expected = "channel big: 3 messages, 0 durable subscriptions\n\
                    channel last: 1 message, 0 durable subscriptions\n\
                    channel orders.new: 250 messages, 2 durable subscriptions, 1 other of clients\n";
    assert_eq!((imported.code, &*imported.stdout), (Some(0), expected), "{}", imported.stderr);
    let server = serve(shards, &to);
    let mut stan = Stan::connect(&server, "c1");
    let wanted = stan.wants("orders.new");
    let all = stan.subscribe(&wanted);
    let messages = stan.take_messages(&all, 250);
    assert_eq!(sequences(&messages), (1..=250).collect::<Vec<_>>());
    assert_eq!(texts(&messages), (1..=250).map(|number| format!("m{number}")).collect::<Vec<_>>());
    assert!(messages.windows(2).all(|pair| pair[0].timestamp < pair[1].timestamp));
    stan.unsubscribe(&all);
    let wanted = stan.wants("orders.new").durable("d");
    let alone = stan.subscribe(&wanted);
    let held = [7].into_iter().chain(21..=69).collect::<Vec<_>>();
    assert_eq!(sequences(&stan.take_messages(&alone, 50)), held);
    let wanted = stan.wants("orders.new").durable("d").queue("g");
    let member = stan.subscribe(&wanted);
    assert_eq!(sequences(&stan.take_messages(&member, 6)), [2, 4, 5, 6, 7, 8]);
    stan.publish("orders.new", "m251");
    let wanted = stan.wants("big");
    let big = stan.subscribe(&wanted);
    assert!(
        texts(&stan.take_messages(&big, 3))
            .iter()
            .zip("abc".chars())
            .all(|(text, letter)| { text.len() == 300_000 && text.chars().all(|other| other == letter) })
    );
    drop(server);
    // A second time nothing is there twice.
    let imported = import(&from, &to, &[]);
    assert_eq!(imported.code, Some(1));
    assert!(imported.stdout.contains("channel big: left out: the store has a channel of that name"));
}

fn what_is_encrypted_needs_its_key(shards: usize) {
    skip_on_peer("what_is_encrypted_needs_its_key");
    for name in ["nats-streaming-aes", "nats-streaming-chacha"] {
        let (_dir, from, to) = unpacked(name);
        let without = import(&from, &to.join("without"), &[]);
        assert_eq!(without.code, Some(1));
        let told = format!("channel orders.new: left out: it is encrypted; set {KEY} in the environment to its key\n");
        assert!(without.stdout.contains(&told), "{}", without.stdout);
        // With a wrong key nothing is taken, and no store made.
        let wrong = import(&from, &to.join("wrong"), &[(KEY, "another")]);
        assert_eq!((wrong.code, &*wrong.stdout), (Some(2), ""));
        assert!(wrong.stderr.contains(&format!("the key in {KEY} does not fit")), "{}", wrong.stderr);
        assert!(!to.join("wrong").exists());
        let store = to.join("right");
        let imported = import(&from, &store, &[(KEY, "word")]);
        assert_eq!(imported.code, Some(0), "{}", imported.stdout);
        // The new store is encrypted with the same key.
        let server = streaming_on_files(shards).args(&["--encrypt", "-dir", store.to_str().expect("text")]);
        let server = server.env(KEY, "word").start();
        let mut stan = Stan::connect(&server, "c2");
        let wanted = stan.wants("orders.new");
        let all = stan.subscribe(&wanted);
        assert_eq!(texts(&stan.take_messages(&all, 250))[249], "m250");
    }
}

/// A client that finds the new server in place of the old one gets messages where it has subscribed before, and
/// acknowledges them where the old server has told it to.
fn connected_clients_go_on(shards: usize) {
    skip_on_peer("connected_clients_go_on");
    let (_dir, from, to) = unpacked("nats-streaming");
    let known = fs::read(from.join("orders.new/subs.dat")).expect("the file should be there");
    let mut inboxes: Vec<String> = Vec::new();
    for at in memchr::memmem::find_iter(&known, b"_INBOX.") {
        let inbox = String::from_utf8_lossy(&known[at..at + INBOX_BYTES]).into_owned();
        if !inboxes.contains(&inbox) {
            inboxes.push(inbox);
        }
    }
    // Of three subscriptions: where messages go, and acknowledgements.
    let [.., inbox, acks] = &inboxes[..] else { panic!("{inboxes:?}") };
    assert_eq!((inboxes.len(), import(&from, &to, &[]).code), (6, Some(0)));
    let server = serve(shards, &to);
    let mut client = server.connect().login(&json!({"verbose": false}));
    client.subscribe(inbox, "1");
    client.fence();
    for sequence in 1..=5 {
        client.publish(acks, Ack { subject: "orders.new".to_owned(), sequence }.encode_to_vec());
    }
    // What was not acknowledged soon enough comes again.
    let sequences = std::iter::repeat_with(|| {
        MsgProto::decode(&*client.next_msg().payload).expect("a message of a channel").sequence
    });
    assert_eq!(sequences.filter(|sequence| *sequence > 5).take(5).collect::<Vec<_>>(), [6, 7, 8, 9, 10]);
}

/// Whenever an import is killed, the next one brings what is missing, and nothing is there in part.
#[test]
fn an_import_that_was_killed_is_done_again() {
    skip_on_peer("an_import_that_was_killed_is_done_again");
    let (_dir, from, to) = with_many_channels();
    let mut whole = false;
    for delay in (0..).map(|round| round * 7) {
        let mut import = leat_command();
        import.args(["store", "import"]).arg(&from).arg("--store_dir").arg(&to).stdout(Stdio::null());
        let mut import = import.spawn().expect("the tool should start");
        std::thread::sleep(std::time::Duration::from_millis(delay));
        let ended = import.try_wait().expect("a child").is_some();
        import.kill().expect("a child");
        import.wait().expect("a child");
        if ended {
            whole = true;
            break;
        }
    }
    assert!(whole);
    has_all_channels(&serve(2, &to));
}

/// Enough for an import to be caught at it.
fn with_many_channels() -> (TempDir, PathBuf, PathBuf) {
    let (dir, from, to) = unpacked("nats-streaming");
    for copy in 0..40 {
        let [source, target] = ["orders.new".to_owned(), format!("copy.{copy}")].map(|name| from.join(name));
        assert!(Command::new("cp").arg("-r").args([source, target]).status().expect("cp should start").success());
    }
    (dir, from, to)
}

fn has_all_channels(server: &Server) {
    let mut stan = Stan::connect(server, "c1");
    for channel in (0..40).map(|copy| format!("copy.{copy}")).chain(["orders.new".to_owned()]) {
        assert_eq!(channel_state(server, &channel).expect("there is the channel")["msgs"], 250, "{channel}");
        let wanted = stan.wants(&channel).durable("d");
        let alone = stan.subscribe(&wanted);
        assert_eq!(stan.next(&alone).sequence, 7);
    }
}

fn refusal(directory: &Path) -> String {
    let refused = streaming_on_files(1).args(&["-dir", directory.to_str().expect("text")]).start_in_vain();
    assert_eq!(refused.code, Some(1), "{}", refused.stderr);
    refused.stderr
}

/// A server imports the directory that it is started on, however often it is killed, and only once.
#[test]
fn a_first_start_imports() {
    skip_on_peer("a_first_start_imports");
    let (_dir, from, _) = with_many_channels();
    // Each start is killed at its line with this number, counted from the beginning of the import.
    for lines in [0, 1, 10, 20] {
        let mut start = leat_command();
        start.args(["--streaming", "-a", "127.0.0.1", "-p", "-1", "-dir"]).arg(&from).stderr(Stdio::piped());
        let mut start = KillOnDrop(start.spawn().expect("the server should start"));
        let log = BufReader::new(start.0.stderr.take().expect("piped")).lines().map_while(Result::ok);
        let log = log.take_while(|line| !line.contains("Server is ready"));
        log.skip_while(|line| !line.contains("the channels of nats-streaming-server")).nth(lines);
    }
    let server = serve(2, &from);
    has_all_channels(&server);
    assert!(!server.stderr().contains("is not part of the store"), "{}", server.stderr());
    Stan::connect(&server, "c2").publish("last", "new");
    drop(server);
    assert_eq!(channel_state(&serve(2, &from), "last").expect("there is the channel")["msgs"], 2);

    fs::copy(from.join("last/msgs.1.dat"), from.join("big/msgs.9.dat")).expect("the file should be copied");
    let told = format!("nats-streaming-server has written to {} since the import (channel big)", from.display());
    assert!(refusal(&from).contains(&told));
}

#[test]
fn a_first_start_decrypts_with_the_configured_key() {
    skip_on_peer("a_first_start_decrypts_with_the_configured_key");
    let (_dir, from, _) = unpacked("nats-streaming-aes");
    assert!(refusal(&from).contains("left out: it is encrypted"));
    let server = streaming_on_files(1).args(&["--encryption_key", "word", "-dir", from.to_str().expect("text")]);
    let server = server.start();
    let mut stan = Stan::connect(&server, "c2");
    let wanted = stan.wants("orders.new");
    let all = stan.subscribe(&wanted);
    assert_eq!(texts(&stan.take_messages(&all, 250))[249], "m250");
    drop(server);
    assert!(refusal(&from).contains("is encrypted, and no key is given"));
}

#[test]
fn a_first_start_refuses_what_it_cannot_take_whole() {
    skip_on_peer("a_first_start_refuses_what_it_cannot_take_whole");
    let (_dir, from, _) = unpacked("nats-streaming");
    fs::rename(from.join("last"), from.join("log-000")).expect("the channel should be renamed");
    assert!(refusal(&from).contains(&format!("a store needs the name {}/log-000", from.display())));
    fs::rename(from.join("log-000"), from.join("last")).expect("the channel should be renamed");

    // A server that is in no group for fault tolerance locks nothing.
    let open = fs::File::open(from.join("server.dat")).expect("the file should be there");
    assert!(import(&from, &from, &[]).stderr.contains("is in use by process"));
    drop(open);

    // The version; a record with the cluster ID in field 1, and the ID of the node in field 9.
    let info = b"\x0a\x0ctest-cluster\x4a\x01a";
    let head = [1, info.len() as u32, crc32fast::hash(info)].map(u32::to_le_bytes);
    fs::write(from.join("server.dat"), [head.as_flattened(), info].concat()).expect("the file should be writable");
    assert!(refusal(&from).contains("one node of a cluster: it lacks all subscriptions"));
    assert_eq!(import(&from, &from, &[]).code, Some(0));
    assert_eq!(channel_state(&serve(1, &from), "last").expect("there is the channel")["msgs"], 1);
}

/// A damaged message and a file that was cut off cost no other message, and a directory in use is refused.
#[test]
fn damage_is_named_and_the_rest_comes() {
    skip_on_peer("damage_is_named_and_the_rest_comes");
    let (_dir, from, to) = unpacked("nats-streaming");
    let slice = |number: u32| from.join(format!("orders.new/msgs.{number}.dat"));
    let mut bytes = fs::read(slice(1)).expect("the file should be there");
    let at = memchr::memmem::find(&bytes, b"m50").expect("the message should be there");
    bytes[at] ^= 1;
    fs::write(slice(1), &bytes).expect("the file should be writable");
    // The head of a record: where the next one begins is known from the index alone.
    let mut bytes = fs::read(slice(2)).expect("the file should be there");
    bytes[4..8].fill(0xff);
    fs::write(slice(2), &bytes).expect("the file should be writable");
    let whole = fs::read(slice(3)).expect("the file should be there");
    fs::write(slice(3), &whole[..whole.len() - 3]).expect("the file should be writable");
    let imported = import(&from, &to, &[]);
    assert_eq!(imported.code, Some(1));
    let (first, second) = (slice(1).display().to_string(), slice(2).display().to_string());
    assert!(imported.stdout.contains(&format!("damage: {first}: offset ")), "{}", imported.stdout);
    assert!(imported.stdout.contains(&format!("damage: {second}: offset 4: ")), "{}", imported.stdout);
    // One in each: damaged, unfindable, cut off.
    assert!(imported.stdout.contains("channel orders.new: 247 messages"), "{}", imported.stdout);

    let lock = "import fcntl, sys; f = open(sys.argv[1], 'w'); fcntl.lockf(f, fcntl.LOCK_EX); print('', flush=True); sys.stdin.read()";
    let mut holder = require::program("python3");
    let holder = holder.args(["-c", lock]).arg(from.join(".rootdir.lck")).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut holder = holder.spawn().expect("python3 should start");
    let mut line = String::new();
    BufReader::new(holder.stdout.take().expect("piped")).read_line(&mut line).expect("it says that it has the lock");
    let refused = import(&from, &to.join("other"), &[]);
    assert_eq!(refused.code, Some(2));
    let told = format!("{} is in use by process {}; stop it first", from.display(), holder.id());
    assert!(refused.stderr.contains(&told), "{}", refused.stderr);
    drop(holder.stdin.take());
    holder.wait().expect("it ends");
}
