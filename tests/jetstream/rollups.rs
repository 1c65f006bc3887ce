//! Rollups and filters remove or find exactly what they match, and the stream's counts stay right.

use serde_json::json;

use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::shard_suite;

shard_suite!(one_shard = 1, two_shards = 2 => {
    a_batch_purges_a_key_and_sets_it_again, a_wildcard_rolls_up_what_it_matches, malformed_filters_match_nothing
});

const CONFIG: &str = "jetstream { store_dir: jetstream }";

fn a_batch_purges_a_key_and_sets_it_again(shards: usize) {
    let config = Config::new(CONFIG);
    let mut server = config.server().shards(shards).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("A", &json!({"max_msgs_per_subject": 1, "allow_rollup_hdrs": true, "allow_atomic": true}));
    for (rollup, last) in [("Nats-Rollup: sub", 3), ("Nats-Rollup: all", 6)] {
        api.ask("A", &"x".repeat(200));
        api.send_with("A", "", &["Nats-Batch-Id: b", "Nats-Batch-Sequence: 1", rollup], &"y".repeat(200));
        let commit = ["Nats-Batch-Id: b", "Nats-Batch-Sequence: 2", "Nats-Batch-Commit: 1"];
        assert_eq!(api.ask_with("A", &commit, "last")["seq"], last);
        let state = api.stream_state("A");
        assert_eq!([&state["messages"], &state["first_seq"], &state["bytes"]], [1, last, 115]);
        server.restart_same_port();
        api = JsApi::new(server.requester());
        assert_eq!(api.stream_state("A"), state);
    }
}

fn a_wildcard_rolls_up_what_it_matches(shards: usize) {
    let server = Config::new(CONFIG).server().shards(shards).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("A", &json!({"subjects": ["a.>"], "allow_rollup_hdrs": true}));
    api.store("a.y.z", 1);
    // Single messages of a subject are found in the index, several by reading.
    for count in [1, 3] {
        api.store("a.x", count);
        api.store("a.y", count);
        api.ask_with("a.*", &["Nats-Rollup: sub"], "");
        let info = api.expect("STREAM.INFO.A", &json!({"subjects_filter": ">"}));
        assert_eq!(info["state"]["subjects"], json!({"a.*": 1, "a.y.z": 1}));
    }
}

fn malformed_filters_match_nothing(shards: usize) {
    let server = Config::new(CONFIG).server().shards(shards).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("A", &json!({"subjects": ["a.>"]}));
    api.store("a.x", 1);
    api.store("a.y.x", 2);
    for filter in ["a.>.x", ">.x", "a.>.>", "a.>.", "a..>", "*.>.*"] {
        assert_eq!(api.expect("STREAM.PURGE.A", &json!({"filter": filter}))["purged"], 0, "{filter}");
        assert!(api.expect("STREAM.INFO.A", &json!({"subjects_filter": filter}))["state"]["subjects"].is_null());
        for member in ["last_by_subj", "next_by_subj"] {
            assert_eq!(api.refusal("STREAM.MSG.GET.A", &json!({member: filter})).0, 10037, "{filter}");
        }
        let expected = format!("Nats-Expected-Last-Subject-Sequence-Subject: {filter}");
        assert!(api.ask_with("a.z", &["Nats-Expected-Last-Subject-Sequence: 0", &expected], "")["error"].is_null());
        let copy = json!({"name": "B", "sources": [{"name": "A", "filter_subject": filter}]});
        assert_eq!(api.refusal("STREAM.CREATE.B", &copy).0, 10049, "{filter}");
        let republishing = json!({"name": "B", "republish": {"src": filter, "dest": "o"}});
        assert_eq!(api.refusal("STREAM.CREATE.B", &republishing).0, 10052, "{filter}");
    }
}
