//! Changing the binary is enough: started on the directory of a real nats-server, Leat serves what that server had, or
//! does not start and says why. The old files stay as they are.

mod clusters;
mod interruptions;
mod manual;
mod refusals;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cluster::nodes::reference;
use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::jwt::{World, limits};
use crate::support::{Server, ServerBuilder, TIMEOUT, wait_until};

/// A directory, and the configuration with which either server runs on it.
struct Volume {
    dir: TempDir,
    config: Config,
}

impl Volume {
    fn new() -> Self {
        let volume = Self { dir: TempDir::new().expect("a temporary directory"), config: Config::new("") };
        volume.configure("", "");
        volume
    }

    /// With the stream `ORDERS` of five messages.
    fn with_orders() -> Self {
        let volume = Self::new();
        volume.with_nats_server(|server| fill(&mut api(server), "ORDERS", 5));
        volume
    }

    fn configure(&self, in_block: &str, beside: &str) {
        self.config.rewrite(&format!("jetstream {{\nstore_dir: {:?}\n{in_block}\n}}\n{beside}", self.path()));
    }

    fn path(&self) -> &str {
        self.dir.path().to_str().expect("temporary paths are text")
    }

    fn join(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn nats_server(&self) -> Server {
        self.config.server().reference(&reference()).start()
    }

    /// Runs nats-server for the time of `work`, and stops it in order.
    fn with_nats_server<T>(&self, work: impl FnOnce(&Server) -> T) -> T {
        let mut server = self.nats_server();
        let outcome = work(&server);
        server.signal(libc::SIGINT);
        server.wait_exit(TIMEOUT).expect("nats-server ends");
        outcome
    }

    /// What nats-server itself finds in its files. Even an orderly stop may lose the acknowledgements of its last 100 ms.
    fn seen_by_nats_server<const N: usize>(&self, streams: [&str; N]) -> [Value; N] {
        self.with_nats_server(|server| streams.map(|name| seen(&mut api(server), name)))
    }

    fn leat(&self) -> ServerBuilder {
        self.config.server().shards(2)
    }

    /// The log of a start that is refused.
    fn refusal(&self) -> String {
        let refused = self.leat().start_in_vain();
        assert_eq!(refused.code, Some(1), "{}", refused.stderr);
        refused.stderr
    }

    fn old_files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        files(&self.join("jetstream"))
    }

    /// What there is beside the old files and the lock.
    fn new_names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.dir).expect("the directory is there").flatten();
        let mut names: Vec<_> = entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.retain(|name| name != "jetstream" && name != "lock");
        names.sort();
        names
    }
}

fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(folder).expect("the folder is there").flatten().map(|entry| entry.path());
    let content = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => [(path.clone(), fs::read(path).expect("the file is readable"))].into(),
    };
    paths.flat_map(content).collect()
}

fn api(server: &Server) -> JsApi {
    JsApi::new(server.requester())
}

/// Makes a stream with so many messages, and a consumer `worker` that has acknowledged the first.
fn fill(api: &mut JsApi, name: &str, messages: u64) {
    assert_eq!(api.create_stream(name, &json!({}))["error"], Value::Null);
    api.0.send(format!("PUB {name} 6\r\nsecret\r\n").repeat(messages as usize));
    wait_until("all is stored", TIMEOUT, || api.messages(name) == messages);
    api.create_consumer(name, "worker", &json!({}));
    api.0.send(format!("PUB $JS.API.CONSUMER.MSG.NEXT.{name}.worker _JS 1\r\n1\r\n"));
    let reply = api.0.next_msg().reply.expect("it can be acknowledged");
    api.0.send(format!("PUB {reply} _JS 0\r\n\r\n"));
    api.0.next_msg();
}

/// What clients see of a stream that was [filled](fill).
fn seen(api: &mut JsApi, name: &str) -> Value {
    let state = api.stream_state(name);
    let worker = api.expect(&format!("CONSUMER.INFO.{name}.worker"), &Value::Null);
    let last = api.expect(&format!("STREAM.MSG.GET.{name}"), &json!({ "seq": state["last_seq"] }));
    json!([
        state["messages"],
        state["first_seq"],
        last["message"],
        worker["ack_floor"]["stream_seq"],
        worker["num_pending"]
    ])
}

#[test]
fn the_first_start_imports_and_no_later_one() {
    let volume = Volume::new();
    volume.with_nats_server(|server| {
        fill(&mut api(server), "DELETED", 1);
        fill(&mut api(server), "ORDERS", 5);
    });
    let [expected] = volume.seen_by_nats_server(["ORDERS"]);
    let before = volume.old_files();
    let server = volume.leat().start();
    server.await_stderr("JetStream: Imported $G > ORDERS: 5 messages, 1 consumer");
    assert_eq!(seen(&mut api(&server), "ORDERS"), expected);
    assert_eq!(api(&server).ask("ORDERS", "next")["seq"], 6);
    api(&server).expect("STREAM.DELETE.DELETED", &Value::Null);
    drop(server);
    assert_eq!(volume.old_files(), before);
    let names = ["log-000", "log-001", "store.import", "store.json", "store.used-000", "store.used-001"];
    assert_eq!(volume.new_names(), names);

    let is_as_left = || {
        let server = volume.leat().start();
        assert_eq!(api(&server).expect("STREAM.NAMES", &Value::Null)["streams"], json!(["ORDERS"]));
        assert_eq!(api(&server).messages("ORDERS"), 6);
        server.await_stderr("Server is ready");
        assert!(!server.stderr().contains("is not part of the store"), "{}", server.stderr());
    };
    // Neither a start and stop of nats-server is a change, nor the new times of a copy.
    volume.with_nats_server(|server| server.await_stderr("Server is ready"));
    is_as_left();
    before.iter().for_each(|(path, content)| fs::write(path, content).expect("the file is writable"));
    is_as_left();
    fs::remove_dir_all(volume.join("jetstream/$G/streams/ORDERS")).expect("it is there");
    is_as_left();
}

/// Each would acknowledge jobs that only the other has copied.
#[test]
fn streams_with_one_deliver_subject_are_served_and_copy_when_one_is_left() {
    let volume = Volume::new();
    let source =
        |name: &str, subject: &str| json!({ "name": "JOBS", "consumer": { "name": name, "deliver_subject": subject } });
    volume.with_nats_server(|server| {
        let mut api = api(server);
        api.create_stream("JOBS", &json!({ "retention": "interest" }));
        for name in ["shared", "own"] {
            api.create_consumer("JOBS", name, &json!({ "deliver_subject": name, "ack_policy": "flow_control" }));
        }
        for name in ["A", "B", "C"] {
            api.expect(
                &format!("STREAM.CREATE.{name}"),
                &json!({ "name": name, "sources": [source("shared", "shared")] }),
            );
        }
    });
    let server = volume.leat().start();
    server.await_stderr("$G > B copies nothing through shared: another stream has that deliver subject");
    let mut api = api(&server);
    api.store("JOBS", 3);
    let assert_barred = |api: &mut JsApi, name: &str| {
        let info = api.expect(&format!("STREAM.INFO.{name}"), &Value::Null);
        assert_eq!(info["sources"][0]["error"]["description"], "another source has the same deliver subject");
    };
    api.expect("STREAM.DELETE.C", &Value::Null);
    api.expect(
        "STREAM.UPDATE.A",
        &json!({ "name": "A", "description": "new", "sources": [source("shared", "shared")] }),
    );
    assert_barred(&mut api, "A");
    assert_barred(&mut api, "B");
    api.expect("STREAM.UPDATE.B", &json!({ "name": "B", "sources": [source("own", "own")] }));
    wait_until("both have copied", TIMEOUT, || api.messages("A") == 3 && api.messages("B") == 3);
    // B has shared the subject, and is alone with it when it comes back.
    api.expect("STREAM.DELETE.A", &Value::Null);
    api.expect("STREAM.UPDATE.B", &json!({ "name": "B", "sources": [source("shared", "shared")] }));
    api.store("JOBS", 1);
    wait_until("B copies", TIMEOUT, || api.messages("B") > 3);
}

/// Earlier versions have left such directories: they started without a look at the old files.
#[test]
fn a_store_that_was_there_goes_on_unchanged() {
    let (volume, elsewhere) = (Volume::with_orders(), Volume::new());
    fill(&mut api(&elsewhere.leat().start()), "ORDERS", 2);
    for name in elsewhere.new_names() {
        fs::rename(elsewhere.join(&name), volume.join(&name)).expect("the store is moved");
    }
    assert_eq!(api(&volume.leat().start()).messages("ORDERS"), 2);
    volume.with_nats_server(|server| api(server).store("ORDERS", 1));
    // The copies in the logs still say that there is a store.
    fs::remove_file(volume.join("store.json")).expect("it is there");
    assert_eq!(api(&volume.leat().start()).messages("ORDERS"), 2);
}

#[test]
fn accounts_and_limits_cost_no_message() {
    let account = |name: &str, jetstream: &str| {
        format!("{name} {{ jetstream: {jetstream}, users: [ {{ user: {name}, password: x }} ] }}\n")
    };
    let both = format!("accounts {{ {} {} }}", account("SHOP", "enabled"), account("LAB", "enabled"));
    let volume = Volume::new();
    volume.with_nats_server(|server| fill(&mut api(server), "ONE", 3));
    volume.configure("", &both);
    volume.with_nats_server(|server| {
        for (user, stream, messages) in [("SHOP", "ONE", 100), ("SHOP", "TWO", 100), ("LAB", "ONE", 7)] {
            fill(&mut JsApi::new(server.user(user)), stream, messages);
        }
    });
    let narrow = account("SHOP", "{ max_streams: 1, max_file: 1000, max_bytes_required: true }");
    volume.configure("max_file_store: 1000", &format!("accounts {{ {narrow} }}"));
    let server = volume.leat().start();
    let mut shop = JsApi::new(server.user("SHOP"));
    assert_eq!([shop.messages("ONE"), shop.messages("TWO")], [100, 100]);
    assert_ne!(shop.ask("ONE", "too much")["error"], Value::Null);
    server.await_stderr("account \"LAB\" has no JetStream in this configuration");
    assert!(!server.stderr().contains("account \"SHOP\""));
    drop(server);
    volume.configure("", &both);
    assert_eq!(JsApi::new(volume.leat().start().user("LAB")).messages("ONE"), 7);
    volume.configure("", "");
    assert_eq!(api(&volume.leat().start()).messages("ONE"), 3);
}

#[test]
fn accounts_of_an_operator_keep_their_streams() {
    let (world, volume, system) = (World::new(), Volume::new(), nkeys::KeyPair::new_account());
    let storage = json!({ "limits": limits(&json!({ "disk_storage": -1, "streams": -1, "consumer": -1 })) });
    let accounts =
        [(&world.account, world.account(&storage)), (&system, world.account_of(&system, &json!({}), &json!({})))];
    volume.configure("", &world.text(&accounts, &format!("system_account: {}\n", system.public_key())));
    let log_in = |server: &Server| {
        let client = server.connect();
        let options = world.connect(&client, &world.user_jwt(&json!({})));
        JsApi::new(client.login(&options))
    };
    volume.with_nats_server(|server| fill(&mut log_in(server), "ORDERS", 5));
    let server = volume.leat().start();
    assert_eq!(log_in(&server).messages("ORDERS"), 5);
    server.await_stderr("Server is ready");
    assert!(!server.stderr().contains("has no JetStream"), "{}", server.stderr());
}

#[test]
fn the_store_is_encrypted_with_the_configured_key() {
    let volume = Volume::with_orders();
    volume.configure("key: word", "");
    assert_eq!(api(&volume.leat().start()).messages("ORDERS"), 5);
    let mut logs = ["log-000", "log-001"].into_iter().flat_map(|log| files(&volume.join(log)));
    assert!(logs.all(|(_, content)| memchr::memmem::find(&content, b"secret").is_none()));
    volume.configure("", "");
    assert!(volume.refusal().contains("is encrypted, and no key is given"));
}

#[test]
fn encrypted_files_are_read_with_the_configured_keys() {
    for (cipher, keys) in [("chacha", "key: word"), ("aes", "key: next, prev_key: word")] {
        let volume = Volume::new();
        volume.configure(&format!("key: word, cipher: {cipher}"), "");
        volume.with_nats_server(|server| fill(&mut api(server), "ORDERS", 5));
        let [expected] = volume.seen_by_nats_server(["ORDERS"]);
        for (keys, cause) in [("", "and no key is given"), ("key: wrong", "with another key")] {
            volume.configure(keys, "");
            let refusal = volume.refusal();
            assert!(refusal.contains("$G > ORDERS: it is encrypted") && refusal.contains(cause), "{refusal}");
            assert_eq!(volume.new_names(), [""; 0]);
        }
        volume.configure(keys, "");
        assert_eq!(seen(&mut api(&volume.leat().start()), "ORDERS"), expected);
    }
}

/// The figure is the one from which the need for space is computed.
#[test]
fn blocks_count_as_large_as_they_are_decrypted_and_unpacked() {
    let volume = Volume::new();
    volume.configure("key: word", "");
    volume.with_nats_server(|server| {
        let mut api = api(server);
        // With this limit each of these messages has a block of its own.
        api.create_stream("S", &json!({ "compression": "s2", "max_bytes": 120_000 }));
        (0..3).for_each(|_| drop(api.ask("S", &"x".repeat(30_000))));
        let first = volume.join("jetstream/$G/streams/S/msgs/1.blk");
        wait_until("it is compressed", TIMEOUT, || fs::metadata(&first).is_ok_and(|block| block.len() < 1000));
    });
    volume.leat().start().await_stderr(&format!("1 stream of nats-server in {} (87.98 KiB)", volume.path()));
}
