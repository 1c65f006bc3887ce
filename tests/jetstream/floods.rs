//! A stream at its limit whose publisher never pauses, with a cache too small for the messages that it removes.

use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;

use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::replicated::lead_here;
use crate::support::{TIMEOUT, wait_until};

const KEPT: u64 = 20_000;
const BURST: u64 = 5000;
/// What the stream counts for each message.
const SIZE: u64 = 131;

#[test]
fn subject_lists_and_backups_are_answered_under_a_flood_and_nothing_is_lost() {
    let config = Config::new("jetstream { store_dir: jetstream }");
    let server = config.server().shards(1).args(&["--cache_size", "1MiB"]).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("S", &json!({"subjects": ["s"], "max_msgs": KEPT}));
    // A route is not suspended.
    lead_here(server.requester(), "S");
    let (mut publisher, is_done) = (server.client_on(0), AtomicBool::new(false));
    let burst = format!("PUB s 100\r\n{}\r\n", "x".repeat(100)).repeat(BURST as usize);
    let (states, sent) = std::thread::scope(|scope| {
        let flood = scope.spawn(|| {
            // The bound ends it if the test fails.
            let bursts = (0..4000).take_while(|_| !is_done.load(Ordering::Relaxed)).map(|_| publisher.send(&burst));
            let sent = bursts.count() as u64 * BURST;
            publisher.fence();
            sent
        });
        wait_until("it removes", TIMEOUT, || api.stream_state("S")["first_seq"].as_u64() > Some(2 * KEPT));
        let listed = api.expect("STREAM.INFO.S", &json!({"subjects_filter": ">"}))["state"].take();
        let states = [listed, api.backup("S").0["state"].take()];
        assert!(!flood.is_finished(), "the answers have waited for the end of the flood");
        is_done.store(true, Ordering::Relaxed);
        (states, flood.join().expect("all is sent"))
    });
    assert!(states[0]["subjects"]["s"].as_u64() >= Some(KEPT), "{}", states[0]);
    assert_eq!(states.map(|state| state["messages"].as_u64()), [Some(KEPT); 2]);
    wait_until("all is stored", TIMEOUT, || api.stream_state("S")["last_seq"] == sent);
    wait_until("the bytes are exact", TIMEOUT, || api.stream_state("S")["bytes"] == KEPT * SIZE);
}
