//! What happens while a purge or a rollup searches for its messages.

use serde_json::{Value, json};

use crate::jetstream::worker::{Worker, request, seq_of};
use crate::support::js_api::JsApi;
use crate::support::{Server, skip_on_peer};

/// The messages of the filter have to be searched for, and another one is stored meanwhile.
#[test]
fn a_filtered_purge_beyond_the_end_spares_what_comes_after_it() {
    let Worker { api, .. } = &mut Worker::start(1, "limits");
    api.store("s.a", 3);
    api.store("s.b", 1);
    let purge = json!({"filter": "s.a", "seq": 1000}).to_string();
    api.0.send(request("$JS.API.STREAM.PURGE.S", &purge) + "PUB s.a 0\r\n\r\n");
    let answer = api.0.next_msg();
    assert!(answer.text().contains(r#""purged":3"#), "{}", answer.text());
    assert_eq!(api.expect("STREAM.MSG.GET.S", &json!({"next_by_subj": "s.a"}))["message"]["seq"], 5);
}

#[test]
fn a_purge_moves_consumers_to_the_first_message() {
    let mut worker = Worker::start(1, "limits");
    worker.api.store("s.a", 5);
    worker.consumer("idle", &json!({"ack_policy": "explicit"}));
    worker.consumer("busy", &json!({"ack_policy": "explicit", "filter_subject": "s.a"}));
    worker.fetch("busy");
    worker.api.expect("STREAM.PURGE.S", &json!({"keep": 2}));
    worker.across_restarts(|worker| {
        for name in ["idle", "busy"] {
            let info = worker.info(name);
            let shown = [&info["delivered"]["stream_seq"], &info["ack_floor"]["stream_seq"], &info["num_pending"]];
            assert_eq!(shown, [3, 3, 2], "{info}");
        }
    });
    assert_eq!(seq_of(&worker.fetch("busy")), 4);
}

#[test]
fn nothing_leaves_a_stream_after_it_was_sealed() {
    let Worker { api, .. } = &mut Worker::start(1, "limits");
    fill(api);
    let seal = json!({"name": "S", "subjects": ["s.*"], "sealed": true}).to_string();
    api.0.send(request("$JS.API.STREAM.PURGE.S", r#"{"filter":"s.a"}"#) + &request("$JS.API.STREAM.UPDATE.S", &seal));
    let answers = api.0.next_msgs(2);
    let mut answers = answers.iter().map(|answer| answer.text().parse::<Value>().expect("JSON"));
    let sealed = answers.find(|answer| answer["config"]["sealed"] == true).expect("the update is answered");
    assert_eq!(api.messages("S"), sealed["state"]["messages"]);
}

/// The rollup has to search, and the publish waits behind it.
#[test]
fn what_waits_for_a_search_is_answered_when_its_stream_is_deleted() {
    let Worker { api, .. } = &mut Worker::start(1, "limits");
    api.expect("STREAM.UPDATE.S", &json!({"name": "S", "subjects": ["s.*"], "allow_rollup_hdrs": true}));
    fill(api);
    let rollup = "HPUB s.a _JS 30 30\r\nNATS/1.0\r\nNats-Rollup: sub\r\n\r\n\r\n".to_owned();
    api.0.send(rollup + &request("s.b", "") + &request("$JS.API.STREAM.DELETE.S", ""));
    let answers = api.0.next_msgs(3);
    assert_eq!(answers.iter().filter(|answer| answer.text().contains(r#""stream":"S""#)).count(), 2);
}

/// Stores so many messages on `s.a` and `s.b` that a search takes several turns.
fn fill(api: &mut JsApi) {
    let payload = "x".repeat(1000);
    api.0.send(format!("PUB s.a 1000\r\n{payload}\r\nPUB s.b 1000\r\n{payload}\r\n").repeat(5000));
    api.store("s.b", 1);
}

#[test]
fn a_purge_that_keeps_some_waits_for_an_earlier_one_that_has_to_read() {
    skip_on_peer("it runs requests side by side");
    let server = Server::builder().shards(1).args(&["-js", "-sd", "data"]).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("S", &json!({"subjects": ["good", "junk"]}));
    ["good", "junk"].into_iter().for_each(|subject| api.store(subject, 100));
    let purge = |body: &str| format!("PUB $JS.API.STREAM.PURGE.S _JS {}\r\n{body}\r\n", body.len());
    api.0.send(purge(r#"{"filter":"junk"}"#) + &purge(r#"{"keep":10}"#));
    api.0.next_msgs(2);
    assert_eq!(api.messages("S"), 10);
}

#[test]
fn a_purge_beyond_the_last_message_sets_the_next_number() {
    let server = Server::builder().shards(1).args(&["-js", "-sd", "data"]).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("S", &json!({}));
    api.create_consumer("S", "C", &json!({}));
    for (purged, next) in [(0, 5000), (1, 1_u64 << 60)] {
        assert_eq!(api.expect("STREAM.PURGE.S", &json!({"seq": next}))["purged"], purged);
        assert_eq!(api.stream_state("S")["first_seq"], next);
        assert_eq!(api.ask("S", &next.to_string())["seq"], next);
        assert_eq!(api.ask("$JS.API.CONSUMER.MSG.NEXT.S.C", ""), next);
    }
}
