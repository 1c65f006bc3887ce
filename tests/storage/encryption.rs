//! Encryption at rest: nothing that clients say can be read in the files, and nothing is lost by a kill, by another key, or
//! by encrypting a store that was not. A store without its key, or with a wrong one, is refused by name.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::store_tool::content;
use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{Finished, Server, run_with, skip_on_peer};

const WORDS: [&str; 3] = ["SECRETSTREAM", "secret.subject", "<what nobody else may read>"];

/// Where one of the words stands in a file as clients have said it.
fn readable(directory: &Path) -> Vec<String> {
    let files = content(directory).into_iter();
    let found = files.flat_map(|(path, content)| {
        let words = WORDS.into_iter().filter(move |word| memchr::memmem::find(&content, word.as_bytes()).is_some());
        words.map(move |word| format!("{word} in {}", path.display()))
    });
    found.collect()
}

fn jetstream(config: &Config, keys: &str) -> String {
    format!("jetstream {{ store_dir: {:?}, {keys} }}\n", config.dir.path().join("store"))
}

fn publish(server: &Server, from: u64, to: u64) {
    let mut api = JsApi::new(server.client());
    for seq in from..=to {
        let answer = api.ask(WORDS[1], &format!("{}{seq}", WORDS[2]));
        assert_eq!(answer["seq"], json!(seq), "{answer}");
    }
}

fn count(server: &Server) -> Value {
    let mut api = JsApi::new(server.client());
    let last = api.expect(&format!("STREAM.MSG.GET.{}", WORDS[0]), &json!({ "last_by_subj": WORDS[1] }));
    let info = api.expect(&format!("STREAM.INFO.{}", WORDS[0]), &Value::Null);
    let expected = format!("{}{}", WORDS[2], info["state"]["last_seq"]);
    assert_eq!(last["message"]["data"], json!(data_encoding::BASE64.encode(expected.as_bytes())));
    info["state"]["messages"].clone()
}

fn tool(command: &[&str], key: Option<(&str, &str)>) -> Finished {
    run_with(command, key.as_slice())
}

#[test]
fn a_store_is_read_with_its_key_alone() {
    skip_on_peer("a_store_is_read_with_its_key_alone");
    let config = Config::new("");
    let store = config.dir.path().join("store");
    let path = store.to_str().unwrap();
    let refusal = |keys: &str| {
        config.rewrite(&jetstream(&config, keys));
        let finished = config.server().start_in_vain();
        assert_eq!(finished.code, Some(1));
        finished.stderr
    };
    // First without a key, as stores are that were there before.
    config.rewrite(&jetstream(&config, ""));
    let mut server = config.server().shards(2).start();
    let body = json!({ "name": WORDS[0], "subjects": [WORDS[1]] });
    JsApi::new(server.client()).expect(&format!("STREAM.CREATE.{}", WORDS[0]), &body);
    publish(&server, 1, 50);
    assert!(!readable(&store).is_empty(), "the search finds what is there");

    config.rewrite(&jetstream(&config, "key: \"the first\", cipher: aes"));
    server.restart_same_port();
    assert_eq!(readable(&store), [""; 0], "what was there before is encrypted too");
    assert_eq!(count(&server), 50);
    publish(&server, 51, 100);
    server.restart_same_port();
    assert_eq!(count(&server), 100);
    publish(&server, 101, 101);
    assert_eq!(readable(&store), [""; 0]);
    server.kill();
    drop(server);

    let without = format!("{path} is encrypted, and no key is given");
    assert!(refusal("").contains(&without));
    let wrong = format!("{path} is encrypted with another key than the one given");
    assert!(refusal("key: \"a wrong one\"").contains(&wrong));
    assert!(refusal("key: new, prev_key: \"a wrong one\"").contains(&wrong));

    // Another key.
    config.rewrite(&jetstream(&config, "key: \"the second\", prev_key: \"the first\""));
    let server = config.server().start();
    assert_eq!(count(&server), 101);
    drop(server);
    assert!(refusal("key: \"the first\"").contains(&wrong));
    config.rewrite(&jetstream(&config, "key: \"the second\""));
    let server = config.server().start();
    assert_eq!(count(&server), 101);
    drop(server);

    // The tool takes the key from the environment.
    let verified = tool(&["store", "verify", path], None);
    assert_eq!(verified.code, Some(2));
    assert!(verified.stderr.contains("is encrypted; set LEAT_STORE_KEY in the environment to its key"));
    let verified = tool(&["store", "verify", path], Some(("LEAT_STORE_KEY", "the first")));
    assert_eq!(verified.code, Some(2));
    assert!(verified.stderr.contains("is encrypted with another key than that of the environment"));
    let key = Some(("LEAT_STORE_KEY", "the second"));
    let verified = tool(&["store", "verify", path], key);
    assert_eq!(verified.code, Some(0), "{}{}", verified.stdout, verified.stderr);
    let dumped = tool(&["store", "dump", path, WORDS[0]], key);
    assert_eq!(dumped.stdout.lines().count(), 101);
    assert!(dumped.stdout.contains(WORDS[2]));
}

/// Copies of the key are as good as the key. Without any the store is lost, and says so.
#[test]
fn one_copy_of_the_key_is_enough() {
    skip_on_peer("one_copy_of_the_key_is_enough");
    let config = Config::new("");
    config.rewrite(&jetstream(&config, "key: k"));
    let store = config.dir.path().join("store");
    drop(config.server().shards(2).start());
    let copies = ["store.key", "log-000/store.key", "log-001/store.key"].map(|name| store.join(name));
    fs::remove_file(&copies[0]).unwrap();
    fs::write(&copies[1], "{").unwrap();
    drop(config.server().start());
    let sound = fs::read(&copies[2]).unwrap();
    assert!(copies.iter().all(|copy| fs::read(copy).unwrap() == sound));
    copies.iter().for_each(|copy| fs::remove_file(copy).unwrap());
    let refused = config.server().start_in_vain();
    assert!(refused.stderr.contains("is encrypted, and store.key and all copies of it are damaged or missing"));
}

/// The key of NATS Streaming comes from the environment or from a flag, whose value other users cannot see.
#[test]
fn the_key_of_streaming_is_not_in_the_list_of_processes() {
    skip_on_peer("the_key_of_streaming_is_not_in_the_list_of_processes");
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("store");
    let streaming = || Server::builder().args(&["--streaming", "-st", "file", "--dir", store.to_str().unwrap()]);
    for given in [&["--encryption_key", "hidden word"][..], &["--encryption_key=hidden word", "--encrypt"]] {
        let server = streaming().args(given).start();
        let shown = fs::read_to_string(format!("/proc/{}/cmdline", server.pid())).unwrap();
        assert!(!shown.contains("hidden") && shown.contains("encryption_key"), "{shown:?}");
        assert!(!server.stderr().contains("hidden"));
    }
    let refused = streaming().arg("--encrypt").start_in_vain();
    assert!(refused.stderr.contains("encryption is asked for without a key; set NATS_STREAMING_ENCRYPTION_KEY"));
    let name = "NATS_STREAMING_ENCRYPTION_KEY";
    drop(streaming().arg("--encrypt").env(name, "hidden word").start());
    let refused = streaming().args(&["--encryption_key", "hidden word"]).env(name, "another").start_in_vain();
    assert!(refused.stderr.contains("is encrypted with another key than the one given"), "the environment comes first");
}
