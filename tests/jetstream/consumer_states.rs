//! What a consumer shows and does when its workers come, fail and go.

use serde_json::{Value, json};

use crate::jetstream::worker::Worker;
use crate::support::config::Config;
use crate::support::js_api::{JsApi, error_of};
use crate::support::{Server, TIMEOUT, skip_on_peer, wait_until};

const NEXT: &str = "$JS.API.CONSUMER.MSG.NEXT.S.C";

/// With a stream `S` that has one job, and its consumer `C`.
fn start(more: &str, consumer: &Value) -> (Server, JsApi, Config) {
    let config = Config::new(&format!("jetstream {{ store_dir: data }}, {more}"));
    let server = config.server().shards(2).start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("S", &json!({}));
    api.ask("S", "job");
    api.create_consumer("S", "C", consumer);
    (server, api, config)
}

fn pull(api: &mut JsApi, request: &Value) -> String {
    let request = request.to_string();
    api.0.send(format!("PUB {NEXT} _JS {}\r\n{request}\r\n", request.len()));
    api.0.next_msg().text().to_owned()
}

#[test]
fn a_pull_that_is_too_small_holds_no_pin() {
    let (_server, mut api, _config) = start("", &json!({"priority_groups": ["g"], "priority_policy": "pinned_client"}));
    assert_eq!(pull(&mut api, &json!({"batch": 1, "group": "g", "max_bytes": 2})), "");
    assert_eq!(pull(&mut api, &json!({"batch": 1, "group": "g"})), "job");
}

#[test]
fn a_dead_letter_is_announced_without_a_worker() {
    let (_server, mut api, _config) =
        start("", &json!({"ack_policy": "explicit", "max_deliver": 1, "ack_wait": 100_000_000}));
    api.0.subscribe("$JS.EVENT.ADVISORY.CONSUMER.MAX_DELIVERIES.S.C", "dead");
    let both = pull(&mut api, &json!({"batch": 1})) + api.0.next_msg().text();
    assert!(both.contains("job") && both.contains(r#""stream_seq":1"#), "{both}");
    assert_eq!(api.expect("CONSUMER.INFO.S.C", &Value::Null)["num_ack_pending"], 0);
}

#[test]
fn push_bound_follows_a_subscription_at_once() {
    skip_on_peer("it needs a flush in between");
    let (_server, mut api, _config) = start("", &json!({"deliver_subject": "to", "deliver_policy": "new"}));
    for (command, is_bound) in [("SUB to 7", true), ("UNSUB 7", false)].repeat(20) {
        api.0.send(format!("{command}\r\nPUB $JS.API.CONSUMER.INFO.S.C _JS 0\r\n\r\n"));
        assert_eq!(api.0.next_msg().text().contains("push_bound"), is_bound);
    }
}

#[test]
fn a_feature_flag_puts_domain_and_account_into_acknowledgements_and_flow_control() {
    const LARGE: usize = 40;
    let push = json!({"deliver_subject": "to", "ack_policy": "explicit", "flow_control": true, "idle_heartbeat": 3_600_000_000_000_u64});
    let (server, mut api, _config) = start("feature_flags { js_ack_fc_v2: true }", &push);
    (0..LARGE).for_each(|_| drop(api.ask("S", &"x".repeat(200_000))));
    let (mut worker, mut jobs, mut questions) = (server.requester(), 0, 0);
    worker.subscribe("to", "1");
    while jobs <= LARGE {
        let reply = worker.next_msg().reply.expect("it asks for an answer");
        let tokens = Vec::from_iter(reply.split('.'));
        assert_eq!([tokens[2], tokens[4], tokens[5]], ["_", "S", "C"]);
        *(if tokens[1] == "FC" { &mut questions } else { &mut jobs }) += 1;
        worker.publish(&reply, "");
    }
    assert!(questions > 0);
    wait_until("all are acknowledged", TIMEOUT, || {
        api.expect("CONSUMER.INFO.S.C", &Value::Null)["num_ack_pending"] == 0
    });
}

#[test]
fn an_advisory_names_the_delivery_that_was_terminated() {
    let mut worker = Worker::start(1, "limits");
    let mut listener = worker.server.requester();
    listener.subscribe("$JS.EVENT.ADVISORY.CONSUMER.MSG_TERMINATED.>", "1");
    worker.consumer("c", &json!({"ack_policy": "explicit"}));
    worker.api.store("s.a", 1);
    for verdict in ["-NAK", "+TERM"] {
        let delivery = worker.fetch("c");
        worker.reply(&delivery, verdict);
    }
    let advisory: Value = listener.next_msg().text().parse().expect("JSON");
    assert_eq!([&advisory["consumer_seq"], &advisory["deliveries"]], [2, 2]);
}

#[test]
fn a_work_queue_refuses_other_policies_as_any_update() {
    let mut worker = Worker::start(1, "workqueue");
    worker.consumer("c", &json!({"ack_policy": "explicit"}));
    for update in [json!({"ack_policy": "all"}), json!({"ack_policy": "explicit", "deliver_policy": "new"})] {
        assert_eq!(error_of(&worker.api.create_consumer("S", "c", &update)), 10012);
    }
}
