//! Traces over routes, gateways and leafnode connections, with Leat and the reference at either end.

use serde_json::{Value, json};

use super::{ONLY, PARENT, TRACED, assert_same, client, records, trace};
use crate::cluster::gateways::gateway;
use crate::cluster::nodes::Kind::{self, Leat, Reference};
use crate::cluster::sites::{Site, cluster, talk};
use crate::support::cluster::Caller;
use crate::support::{TIMEOUT, free_port, side_by_side, wait_until};

const ACCOUNTS: &str = "
system_account: SYS
accounts {
  SYS {}
  A {
    users: [{user: A, password: x}]
    msg_trace: trace
    exports: [{stream: news}]
    imports: [{service: {account: B, subject: open}}, {service: {account: B, subject: closed}}]
  }
  B {
    users: [{user: B, password: x}]
    exports: [{service: open, allow_trace: true}, {service: closed}]
    imports: [{stream: {account: A, subject: news}, allow_trace: true}]
  }
}
";

/// The sender's server has a route to the second and a gateway to the third; the fourth is a leafnode of the second.
fn scenario(kinds: [Kind; 4]) -> Vec<Value> {
    let start = |n: usize, text: String| Site::start(kinds[n], &format!("server_name: S{n}\n{ACCOUNTS}{text}"));
    let port = free_port();
    let first = start(0, gateway("C", "", &[]) + &cluster("", &[]));
    let hub = format!("leafnodes {{ listen: \"127.0.0.1:{port}\" }}\n");
    let second = start(1, gateway("C", "", &[]) + &cluster("", &[first.route]) + &hub);
    let third = start(2, gateway("W", "", &[("C", &first)]));
    let leaf = start(3, format!("leafnodes {{ remotes: [{{url: \"nats://A:x@127.0.0.1:{port}\", account: A}}] }}"));

    let mut sender = client(&first.server, 0, "A", "sender", &["trace"]);
    let mut receivers = vec![
        client(&second.server, 0, "A", "routed", &["plain", "work group"]),
        client(&third.server, 1, "A", "abroad", &["plain"]),
        client(&leaf.server, 1, "A", "edge", &["plain"]),
    ];
    receivers.iter_mut().for_each(|receiver| talk(&mut sender, receiver));
    let mut other = client(&second.server, 1, "B", "other", &["open", "closed", "news"]);
    talk(&mut first.server.user("B"), &mut other);
    talk(&mut sender, &mut receivers[0]);
    receivers.push(other);

    let mut outcomes = Vec::new();
    for subject in ["plain", "work", "news", "open inbox", "closed inbox"] {
        for fields in [ONLY, TRACED, &[PARENT]] {
            outcomes.extend(trace(&mut sender, subject, fields));
        }
    }
    // Of each three messages the first is not delivered.
    for (receiver, count) in receivers.iter_mut().zip([4, 2, 2, 6]) {
        let got = receiver.next_msgs(count);
        assert!(got.iter().all(|message| super::field(message, "Nats-Trace-Only").is_none()), "{got:?}");
    }
    outcomes.push(json!(sender.messages_to_fence().len()));
    outcomes
}

#[test]
fn each_server_on_the_way_publishes_its_event() {
    let (leat, single) = (Leat(2), Leat(1));
    let layouts =
        [[Reference; 4], [leat, Reference, Reference, single], [Reference, leat, single, Reference], [leat; 4]];
    let outcomes = side_by_side(layouts, scenario);
    assert_eq!((&outcomes[0][0]["hops"], &records(&outcomes[0][3])[1]["name"]), (&json!(2), &json!("edge")));
    outcomes[1..].iter().for_each(|outcome| assert_same(outcome, &outcomes[0]));
}

/// A server of an earlier version would deliver it.
#[test]
fn what_is_only_traced_stays_away_from_a_server_that_cannot_trace() {
    let site = Site::start(Leat(2), &format!("{ACCOUNTS}{}", cluster("", &[])));
    let mut old = crate::support::Client::connect(([127, 0, 0, 1], site.route).into());
    old.send("CONNECT {\"name\":\"NOLD\",\"headers\":true,\"cluster\":\"C\"}\r\n");
    old.send("INFO {\"server_id\":\"NOLD\",\"proto\":2,\"headers\":true,\"cluster\":\"C\"}\r\nRS+ A plain\r\n");
    site.await_routes(1);
    old.fence();
    let mut sender = client(&site.server, 0, "A", "sender", &["trace"]);
    for (fields, error, count) in [(ONLY, "Not delivered", 0), (TRACED, "Message delivered", 1)] {
        let event = &trace(&mut sender, "plain", fields)[0];
        assert!(records(event)[1]["error"].as_str().is_some_and(|text| text.starts_with(error)), "{event}");
        assert_eq!(String::from_utf8_lossy(&old.fence()).matches("HMSG A plain").count(), count);
    }

    // It has not checked the destination of what it sends.
    let mut receiver = client(&site.server, 1, "A", "receiver", &["plain"]);
    let block = format!("NATS/1.0\r\n{}\r\n\r\n", TRACED[0]);
    old.send(format!("HMSG A plain {0} {0}\r\n{block}\r\n", block.len()));
    assert_eq!(super::field(&receiver.next_msg(), "Nats-Trace-Dest").unwrap(), "trace disabled");
    sender.expect_nothing();
}

#[test]
fn a_traced_message_of_the_largest_size_closes_no_leafnode() {
    let start = |text: String| Site::start(Leat(1), &format!("max_payload: 8192\n{ACCOUNTS}{text}"));
    let (port, first) = (free_port(), start(cluster("", &[])));
    let _hub = start(cluster("", &[first.route]) + &format!("leafnodes {{ listen: \"127.0.0.1:{port}\" }}"));
    let leaf = start(format!("leafnodes {{ remotes: [{{url: \"nats://A:x@127.0.0.1:{port}\", account: A}}] }}"));
    let mut sender = client(&first.server, 0, "A", "sender", &[]);
    let mut receiver = client(&leaf.server, 0, "A", "edge", &["plain"]);
    talk(&mut sender, &mut receiver);
    for field in [TRACED[0], PARENT] {
        let block = format!("NATS/1.0\r\n{field}\r\n\r\n");
        sender.send(format!("HPUB plain {} 8192\r\n{block:x<8192}\r\n", block.len()));
        assert_eq!(receiver.next_msg().payload.len(), 8192 - block.len());
    }
}

#[test]
fn a_request_without_room_for_the_destination_of_an_import_goes_on_untraced() {
    let site = Site::start(Leat(1), &format!("max_payload: 8192\n{ACCOUNTS}"));
    let mut service = client(&site.server, 0, "B", "service", &["open"]);
    let mut sender = client(&site.server, 0, "A", "sender", &[]);
    let block = format!("NATS/1.0\r\n{PARENT}\r\n\r\n");
    // The import says who asks, in fewer than 60 bytes.
    for size in 8080..8132 {
        sender.send(format!("HPUB open {} {size}\r\n{block:x<size$}\r\n", block.len()));
        let request = service.next_msg();
        assert!(request.payload.len() + request.headers.unwrap().len() <= 8192, "{size}");
    }
}

#[test]
fn a_mirror_gets_sampled_messages_as_they_are_stored() {
    let (port, accounts) = (free_port(), ACCOUNTS.replace("msg_trace", "jetstream: enabled, msg_trace"));
    let text = format!(
        "{accounts}jetstream {{ domain: hub, store_dir: store }}\nleafnodes {{ listen: \"127.0.0.1:{port}\" }}"
    );
    let hub = Site::start(Leat(1), &text);
    let remote = format!("leafnodes {{ remotes: [{{url: \"nats://A:x@127.0.0.1:{port}\"}}] }}");
    let leaf = Site::start(Leat(1), &format!("jetstream {{ domain: edge, store_dir: store }}\n{remote}"));
    let mut origin = Caller::new(leaf.server.requester());
    origin.expect("STREAM.CREATE.S", &json!({"name": "S", "max_msg_size": 100}));
    assert_eq!(origin.insist("S", &[PARENT], "stored")["seq"], 1);
    let mut copy = Caller::new(client(&hub.server, 0, "A", "copy", &[]));
    let mirror = json!({"name": "S", "external": {"api": "$JS.edge.API"}});
    copy.expect("STREAM.CREATE.M", &json!({"name": "M", "max_msg_size": 100, "mirror": mirror}));
    wait_until("it is copied", TIMEOUT, || copy.expect("STREAM.INFO.M", &json!({}))["state"]["messages"] == 1);
}

#[test]
fn a_sampled_request_is_delivered_whatever_else_it_says() {
    let first = Site::start(Leat(1), &format!("{ACCOUNTS}{}", cluster("", &[])));
    let second = Site::start(Leat(1), &format!("{ACCOUNTS}{}", cluster("", &[first.route])));
    let mut service = client(&second.server, 0, "B", "service", &["open"]);
    talk(&mut first.server.user("B"), &mut service);
    let mut sender = client(&first.server, 0, "A", "sender", &[]);
    super::send(&mut sender, "open", &[PARENT, ONLY[1]]);
    assert_eq!(service.next_msg().text(), "hi");
}

#[test]
fn a_service_cannot_publish_where_the_events_of_its_importer_go() {
    let site = Site::start(Leat(2), ACCOUNTS);
    let mut sender = client(&site.server, 0, "A", "sender", &["trace"]);
    let mut services = [0, 1].map(|shard| client(&site.server, shard, "B", "service", &["open"]));
    trace(&mut sender, "open", TRACED);
    for service in &mut services {
        let destination = super::field(&service.next_msg(), "Nats-Trace-Dest").unwrap();
        service.publish(&destination, "forged");
        super::send(service, "nowhere", &[&format!("Nats-Trace-Dest: {destination}")]);
        service.fence();
    }
    sender.expect_nothing();
}
