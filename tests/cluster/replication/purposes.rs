//! Users choose where the server sends replies and deliveries. That lets them write no more on another server than on
//! their own.

use serde_json::{Value, json};

use super::{contents, create, create_consumer, fill};
use crate::support::cluster::{Cluster, ELECTION};
use crate::support::{skip_on_peer, wait_until};

#[test]
fn what_a_server_sends_is_stored_by_another_as_by_itself() {
    if skip_on_peer("it stores what comes by a route") {
        return;
    }
    let cluster = Cluster::start(&[2, 2]);
    let mut caller = cluster.caller(0);
    create(&mut caller, "OPEN", &json!({"num_replicas": 2, "allow_direct": true}));
    create(&mut caller, "CLOSED", &json!({"num_replicas": 2}));
    create_consumer(&mut caller, "OPEN", "c");
    fill(&mut caller, "OPEN", 1..=1);
    cluster.make_leader("OPEN", 0);
    cluster.make_leader("CLOSED", 1);
    fill(&mut caller, "CLOSED", 1..=1);

    caller.client.subscribe("CLOSED.inbox", "inbox");
    for (subject, body) in [
        ("$JS.API.STREAM.INFO.OPEN", ""),
        ("$JS.API.DIRECT.GET.OPEN", r#"{"seq":1}"#),
        ("$JS.API.CONSUMER.MSG.NEXT.OPEN.c", "1"),
        ("OPEN", "2"),
    ] {
        caller.client.send(format!("PUB {subject} CLOSED.inbox {}\r\n{body}\r\n", body.len()));
        caller.client.next_msg_within(ELECTION).expect("the answer comes");
    }
    // A push delivery is stored only under a subject that the stream names without wildcards.
    for (name, to) in [("wild", "CLOSED.inbox"), ("literal", "CLOSED")] {
        let config = json!({"deliver_subject": to, "ack_policy": "none", "deliver_policy": "last"});
        caller.expect(&format!("CONSUMER.CREATE.OPEN.{name}"), &json!({"stream_name": "OPEN", "config": config}));
        wait_until("it has delivered", ELECTION, || {
            caller.expect(&format!("CONSUMER.INFO.OPEN.{name}"), &Value::Null)["delivered"]["stream_seq"] == 2
        });
    }
    // The route carries what clients publish as before.
    caller.store("CLOSED", "last");
    assert_eq!(contents(&mut caller, "CLOSED"), ["1", "2", "last"]);
}
