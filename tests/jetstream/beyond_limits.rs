//! A store with values that requests may no longer have opens whole, and is served.
//!
//! `stores/beyond-limits.tar.xz` was written by commit 494b771. Stream `A` has a subject and a republish destination of
//! more than 70,000 bytes, three messages, and consumers with 70,000 times `x` as their filter and deliver subject.
//! Stream `B` has one message, a source with such a name and one with a malformed filter.

use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{shard_suite, skip_on_peer, unpack_store};

shard_suite!(one_shard = 1, two_shards = 2 => { a_released_store_is_served });

fn a_released_store_is_served(shards: usize) {
    skip_on_peer("a store of Leat");
    let dir = tempfile::tempdir().expect("a temporary directory should be creatable");
    unpack_store("jetstream/stores/beyond-limits", dir.path());
    let store = dir.path().join("store");
    let config = Config::new(&format!("max_control_line: 100KB\njetstream {{ store_dir: \"{}\" }}", store.display()));
    let server = config.server().shards(shards).monitor().start();
    let mut api = JsApi::new(server.requester());
    assert_eq!([&api.stream_state("A")["consumer_count"], &api.stream_state("B")["messages"]], [2, 1]);
    assert_eq!(api.ask("A", "new")["seq"], 4);
    // The store has one log, so this is not the stream's shard where there are two.
    let mut receiver = server.requester_on(shards - 1);
    receiver.send(format!("SUB {} 1\r\n", "x".repeat(70_000)));
    assert_eq!(receiver.next_msg().text(), "x");
}
