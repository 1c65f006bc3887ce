//! Segments get indexes, by which a question about a subject reads little. Answers do not depend on those files.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::jetstream::worker::request;
use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{Server, TIMEOUT, wait_until};

const SUBJECTS: usize = 1000;
const ROUNDS: usize = 10;

fn files_ending(folder: &Path, end: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path());
    let found = paths.flat_map(|path| if path.is_dir() { files_ending(&path, end) } else { vec![path] });
    found.filter(|path| path.to_string_lossy().ends_with(end)).collect()
}

/// Waits until each segment with messages has an index that is whole blocks and more than its header.
fn await_indexes(store: &Path) -> Vec<PathBuf> {
    let is_written = |path: &&PathBuf| fs::metadata(path).is_ok_and(|file| file.len() > 4096);
    // Segments of 1, 2, 4 and 8 MiB hold the messages.
    wait_until("there are indexes", TIMEOUT, || files_ending(store, ".index").iter().filter(is_written).count() >= 4);
    files_ending(store, ".index")
}

fn history(api: &mut JsApi, subject: &str) -> Vec<u64> {
    let mut from = 1;
    let next = || {
        let seq = api.request("STREAM.MSG.GET.S", &json!({"seq": from, "next_by_subj": subject}))["message"]["seq"]
            .as_u64()?;
        from = seq + 1;
        Some(seq)
    };
    std::iter::from_fn(next).collect()
}

fn check(server: &Server, subject: usize) {
    let (mut api, name) = (JsApi::new(server.requester()), format!("s.private{subject}"));
    let expected = (0..ROUNDS).map(|round| (round * SUBJECTS + subject + 1) as u64);
    assert_eq!(history(&mut api, &name), expected.collect::<Vec<_>>());
    let start =
        json!({"filter_subject": name, "deliver_policy": "by_start_sequence", "opt_start_seq": 3 * SUBJECTS + 1});
    assert_eq!(api.create_consumer("S", &format!("C{subject}"), &start)["num_pending"], ROUNDS - 3);
    assert_eq!(api.expect("STREAM.PURGE.S", &json!({"filter": name, "keep": 1}))["purged"], ROUNDS - 1);
    assert_eq!(history(&mut api, &name).len(), 1);
}

fn restart(server: &mut Server, meanwhile: impl FnOnce()) {
    server.signal(libc::SIGKILL);
    server.wait_exit(TIMEOUT).expect("the server should end");
    meanwhile();
    server.restart_same_port();
}

#[test]
fn indexes_are_encrypted_and_built_again() {
    let config = Config::new("jetstream { store_dir: store, key: \"a long enough word\" }");
    let mut server = config.server().shards(1).start();
    let store = server.dir().join("store");
    let mut api = JsApi::new(server.requester());
    api.create_stream("S", &json!({"subjects": ["s.*"]}));
    let payload = "x".repeat(1000);
    let round: String = (0..SUBJECTS).map(|subject| format!("PUB s.private{subject} 1000\r\n{payload}\r\n")).collect();
    api.0.send(round.repeat(ROUNDS));
    api.store("s.last", 1);

    let indexes = await_indexes(&store);
    for index in &indexes {
        let content = fs::read(index).unwrap_or_default();
        assert!(!content.windows(7).any(|bytes| bytes == b"private" || bytes == b"LEATIDX"), "{}", index.display());
    }
    restart(&mut server, || {});
    check(&server, 7);
    restart(&mut server, || {
        for (nth, index) in files_ending(&store, ".index").iter().enumerate() {
            let mut content = fs::read(index).expect("an index");
            content.iter_mut().skip(4096 * (nth % 2)).step_by(500).for_each(|byte| *byte ^= 1);
            fs::write(index, content).expect("it can be written");
        }
    });
    check(&server, 8);
    restart(&mut server, || {
        files_ending(&store, ".index").iter().for_each(|index| fs::remove_file(index).expect("it can be removed"));
    });
    check(&server, 9);
    await_indexes(&store);
    check(&server, 10);
}

/// Each section has more parts and more matches than one step goes through.
#[test]
fn purges_of_many_keys_are_exact_side_by_side() {
    const KEYS: usize = 24_000;
    let config = Config::new("jetstream { store_dir: store }");
    let server = config.server().shards(1).start();
    let mut api = JsApi::new(server.requester());
    for stream in ["S", "T"] {
        api.create_stream(stream, &json!({"subjects": [format!("{stream}.>")]}));
        let publish = |key| format!("PUB {stream}.{key}.{} 0\r\n\r\n", ["even", "odd"][key % 2]);
        api.0.send(String::from_iter((0..KEYS).map(publish)));
        api.store(&format!("{stream}.last"), 1);
    }
    let purge_both = |api: &mut JsApi, filter: &str| {
        let body = json!({"filter": filter, "keep": 1}).to_string();
        api.0.send(request("$JS.API.STREAM.PURGE.S", &body) + &request("$JS.API.STREAM.PURGE.T", &body));
        for answer in api.0.next_msgs(2) {
            assert!(answer.text().contains(&format!(r#""purged":{}"#, KEYS / 2 - 1)), "{}", answer.text());
        }
    };
    api.create_stream("FILLER", &json!({}));
    (0..100).for_each(|_| drop(api.ask("FILLER", &"x".repeat(100_000))));
    await_indexes(&server.dir().join("store"));
    purge_both(&mut api, "*.*.odd");
    purge_both(&mut api, "*.*.even");
    let left = api.expect("STREAM.INFO.S", &json!({"subjects_filter": ">"}));
    assert_eq!(left["state"]["subjects"], json!({"S.23998.even": 1, "S.23999.odd": 1, "S.last": 1}));
}
