//! Devices on servers that are linked, with nats-server among them.

use std::time::{Duration, Instant};

use serde_json::json;

use super::device::{Device, Hello, PUBACK, QOS1, RETAIN};
use super::failover::{self, STREAM};
use crate::cluster::nodes::Kind::{self, Leat, Reference};
use crate::cluster::sites::{Site, cluster, passing};
use crate::support::cluster::Cluster;
use crate::support::config::Config;
use crate::support::{TIMEOUT, free_port, side_by_side, wait_until};

/// A server with a port for MQTT; `more` may give it JetStream.
fn start(kind: Kind, name: &str, more: &str) -> (Site, u16) {
    let port = free_port();
    (Site::start(kind, &format!("server_name: {name}\nmqtt {{ listen: \"127.0.0.1:{port}\" }}\n{more}")), port)
}

#[test]
fn devices_reach_each_other_over_a_leafnode() {
    side_by_side([(Leat(2), Reference), (Reference, Leat(2)), (Leat(1), Leat(1))], |(of_hub, of_leaf)| {
        let (port, domain) = (free_port(), |name| format!("jetstream {{ store_dir: store, domain: {name} }}"));
        let accepting = format!("{}\nleafnodes {{ listen: \"127.0.0.1:{port}\" }}", domain("hub"));
        let dialling = format!(
            "{}\nleafnodes {{ remotes: [{{url: \"nats://127.0.0.1:{port}\", deny_exports: \"to.hub.secret\"}}] }}",
            domain("leaf")
        );
        let [(hub, at_hub), (leaf, at_leaf)] = [start(of_hub, "hub", &accepting), start(of_leaf, "leaf", &dialling)];
        let mut devices = [(at_hub, "hub"), (at_leaf, "leaf")].map(|(port, name)| {
            let mut device = Hello::persistent(name).connect_to(port);
            device.subscribe(&format!("to/{name}/#"), 1);
            device
        });
        hub.talks_to(&leaf);
        if of_leaf != Reference {
            devices[1].publish(QOS1, "to/hub/secret", "denied");
        }
        for (from, topic) in [(0, "to/leaf"), (1, "to/hub")] {
            for (flags, payload) in [(QOS1, "first"), (0, "second")] {
                devices[from].publish(flags, topic, payload);
                assert_eq!(devices[1 - from].receive(), format!("{flags} {topic} {payload}"));
            }
        }
        let will = Some((&b""[..], "to/hub", "gone"));
        drop(Hello { will, ..Hello::persistent("w") }.connect_to(at_leaf));
        assert_eq!(devices[0].receive(), "2 to/hub gone");
    });
}

#[test]
fn the_lists_of_a_leafnode_hold_for_copies_and_for_copies_of_those() {
    side_by_side([r#"{allow: ["open", "probe.>", "$MQTT.>", "$sparkplug.>"]}"#, "{deny: secret}"], |list| {
        let port = free_port();
        let users =
            format!("{{user: leaf, password: x, permissions: {{publish: {list}, subscribe: {list}}}}}, {{user: a}}");
        let accepting = format!(
            "authorization {{ users: [{users}] }}\nno_auth_user: a\nleafnodes {{ listen: \"127.0.0.1:{port}\" }}"
        );
        let hub = Site::start(Leat(1), &accepting);
        let leaf =
            Site::start(Leat(1), &format!("leafnodes {{ remotes: [{{url: \"nats://leaf:x@127.0.0.1:{port}\"}}] }}"));
        let prefixes = ["$MQTT.pub.", "$MQTT.pub.$sparkplug.certificates."];
        let [secret, open] = ["secret", "open"].map(|subject| prefixes.map(|prefix| format!("{prefix}{subject}")));
        let subjects = Vec::from_iter(secret.iter().chain(&open).map(String::as_str));
        for (from, to) in [(&leaf, &hub), (&hub, &leaf)] {
            let mut receiver = to.server.client();
            receiver.subscribe("$MQTT.pub.>", "1");
            assert_eq!(passing(&mut from.server.client(), &mut receiver, &subjects), open);
        }
    });
}

#[test]
fn a_device_asks_a_client_of_nats_server_over_a_route_or_a_gateway() {
    side_by_side([true, false], |is_routed| {
        let gateway = |name, others| format!("gateway {{ name: {name}, listen: %gateway%, gateways: [{others}] }}");
        let theirs = Site::start(Reference, &if is_routed { cluster("", &[]) } else { gateway("A", String::new()) });
        let remote = format!("{{name: A, url: \"nats://127.0.0.1:{}\"}}", theirs.gateway);
        let link = if is_routed { cluster("", &[theirs.route]) } else { gateway("B", remote) };
        let (ours, port) = start(Leat(2), "ours", &link);
        let (mut device, mut responder) = (Hello::clean("d").v5(b"").connect_to(port), theirs.server.requester());
        device.subscribe("re/+", 0);
        responder.subscribe("ask", "1");
        responder.fence();
        ours.talks_to(&theirs);
        device.publish_with(QOS1, "ask", b"\x08\x00\x04re/a\x09\x00\x02\xFF.", "question");
        let reply = responder.next_msg().reply.unwrap();
        responder.publish(&reply.replace(".re.a", ".re.forged"), "forged");
        responder.publish(&reply, "answer");
        let answer = device.next_publish();
        assert_eq!(
            (&*answer.topic, &*answer.properties, &*answer.payload),
            ("re/a", &b"\x09\x00\x02\xFF."[..], "answer")
        );
    });
}

/// Publishes, and sees that the server has had the turns for an acknowledgement without giving one.
fn publish_unacknowledged(port: u16) -> Device {
    publish_unacknowledged_as(Hello::clean(""), port)
}

fn publish_unacknowledged_as(hello: Hello<'_>, port: u16) -> Device {
    let named = Hello { id: "named", ..hello };
    let mut device = hello.connect_to(port);
    device.send_publish(QOS1, "a", 1, b"", "x");
    // This CONNACK comes when the server has looked for the stream, and given up waiting for it or found it absent.
    named.connect_to(port);
    device.send(0xC0, b"");
    device.expect(0xD0);
    device
}

#[test]
fn a_server_without_jetstream_waits_for_the_one_with_the_sessions_whoever_else_answers() {
    side_by_side([true, false], |is_routed| {
        let (port, mate) = (free_port(), Site::start(Reference, &cluster("", &[])));
        let gateway = |name, keys| format!("gateway {{ name: {name}, {keys} }}");
        let (own, theirs) = match is_routed {
            true => (cluster("", &[mate.route, port]), format!("cluster {{ name: C, listen: \"127.0.0.1:{port}\" }}")),
            false => {
                let remotes = format!("listen: %gateway%, gateways: [{{name: J, url: \"nats://127.0.0.1:{port}\"}}]");
                (
                    cluster("", &[mate.route]) + &gateway("C", remotes),
                    gateway("J", format!("listen: \"127.0.0.1:{port}\"")),
                )
            }
        };
        let (mut keeper, at_keeper) = start(Leat(1), "keeper", &format!("jetstream {{ store_dir: store }}\n{theirs}"));
        Hello::persistent("s").connect_to(at_keeper).subscribe("a", 1);
        keeper.server.kill();
        let (front, at_front) = start(Leat(1), "front", &own);
        front.talks_to(&mate);
        let mut device = publish_unacknowledged(at_front);
        keeper.server.restart_same_port();
        device.expect_ack(PUBACK, 1);
        assert!(Hello::persistent("s").connect_to(at_keeper).receive().ends_with(" a x"));
    });
}

#[test]
fn a_server_without_jetstream_acknowledges_when_jetstream_says_that_the_account_has_none() {
    let accounts = "accounts { A { users: [{user: a}] } }\nno_auth_user: a";
    let (keeper, _) =
        start(Leat(1), "keeper", &format!("jetstream {{ store_dir: store }}\n{accounts}\n{}", cluster("", &[])));
    let (_front, port) = start(Leat(1), "front", &format!("{accounts}\n{}", cluster("", &[keeper.route])));
    Hello::clean("").connect_to(port).publish(QOS1, "a", "x");
}

#[test]
fn a_server_without_jetstream_has_the_store_made_and_goes_on_when_a_reload_takes_that_away() {
    let mut cluster = Cluster::start_with(&[1; 4], |number, settings| {
        if number == 3 {
            settings.top = settings.top.replace("jetstream: enabled,", "") + "\nmqtt { listen: \"127.0.0.1:-1\" }";
            settings.jetstream = None;
        }
    });
    let mut persistent = Hello::persistent("s").connect(&cluster[3]);
    let info = cluster.caller(0).expect("STREAM.INFO.$MQTT", &json!({}));
    assert_eq!(info["config"]["num_replicas"], 3);
    for number in 0..3 {
        cluster.settings(number).top = cluster.settings(number).top.replace("jetstream: enabled,", "");
        cluster.reload(number);
    }
    Hello::clean("").connect(&cluster[3]).publish(QOS1, "a", "x");
    assert_eq!(persistent.farewell(), None);
}

#[test]
fn a_server_that_denies_an_account_jetstream_waits_for_the_store_that_the_others_keep() {
    let mut cluster = failover::start_with("");
    Hello::persistent("s").connect(&cluster[0]).subscribe("a", 1);
    cluster.await_current(STREAM);
    cluster.make_leader(STREAM, 2);
    cluster.settings(0).top = cluster.settings(0).top.replace("jetstream: enabled,", "");
    cluster.reload(0);
    [1, 2].into_iter().for_each(|number| cluster.pause(number));
    let mut device = publish_unacknowledged(cluster[0].mqtt_addr().port());
    [1, 2].into_iter().for_each(|number| cluster.resume(number));
    device.expect_ack(PUBACK, 1);
    assert!(Hello::persistent("s").connect(&cluster[1]).receive().ends_with(" a x"));
}

#[test]
fn no_client_can_tell_a_server_that_there_is_no_store() {
    let mut cluster = failover::start_with("");
    Hello::persistent("s").connect(&cluster[1]).subscribe("a", 1);
    cluster.await_current(STREAM);
    cluster.make_leader(STREAM, 2);
    let mut service = cluster[0].requester();
    service.subscribe("$JS.API.STREAM.INFO.*", "1");
    service.fence();
    [1, 2].into_iter().for_each(|number| cluster.pause(number));
    let mut device = publish_unacknowledged(cluster[0].mqtt_addr().port());
    let reply = service.next_msg().reply.expect("a request");
    service.publish(&reply, r#"{"config": {"name": "$MQTT"}}"#);
    service.fence();
    device.send(0xC0, b"");
    device.expect(0xD0);
    [1, 2].into_iter().for_each(|number| cluster.resume(number));
    device.expect_ack(PUBACK, 1);
    assert!(Hello::persistent("s").connect(&cluster[1]).receive().ends_with(" a x"));
}

#[test]
fn a_new_store_waits_for_a_server_that_may_have_denied_it() {
    let mut cluster = failover::start_with("stream_replicas: 1");
    let leader = cluster.await_meta_leader();
    let (denying, granting) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.settings(denying).top = cluster.settings(denying).top.replace("jetstream: enabled,", "");
    cluster.reload(denying);
    Hello::clean("").connect(&cluster[denying]).publish(QOS1, "a", "x");
    let began = Instant::now();
    Hello::persistent("s").connect(&cluster[granting]);
    assert!(began.elapsed() >= Duration::from_secs(6));
}

#[test]
fn a_single_server_delays_a_store_that_it_has_denied_to_another_or_serves_again() {
    let denying = ACCOUNTS.replace("A { jetstream: enabled,", "A {");
    let (port, route) = (free_port(), free_port());
    let own = format!("cluster {{ name: C, listen: \"127.0.0.1:{route}\" }}\njetstream {{ store_dir: store }}");
    let text =
        |accounts: &str| format!("server_name: keeper\nmqtt {{ listen: \"127.0.0.1:{port}\" }}\n{own}\n{accounts}");
    let config = Config::new(&text(&denying));
    let mut keeper = config.server().start();
    let (_front, at_front) = start(Leat(1), "front", &format!("{denying}\n{}", cluster("", &[route])));
    for _ in 0..2 {
        config.reload(&keeper, &text(&denying));
        Hello::clean("").of("a").connect_to(at_front).publish(QOS1, "a", "x");
        let began = Instant::now();
        config.reload(&keeper, &text(ACCOUNTS));
        Hello::persistent("s").of("a").connect_to(port);
        assert!(began.elapsed() >= Duration::from_secs(6));
    }
    let began = Instant::now();
    keeper.restart_same_port();
    Hello::persistent("s").of("a").connect_to(port);
    assert!(began.elapsed() >= Duration::from_secs(2));
}

#[test]
fn a_server_without_jetstream_acknowledges_where_only_a_nats_server_has_that() {
    let text = format!("{ACCOUNTS}\n{}", cluster("", &[free_port()]));
    let theirs = Site::start(Reference, &format!("server_name: theirs\njetstream {{ store_dir: store }}\n{text}"));
    let (_front, port) = start(Leat(1), "front", &format!("{ACCOUNTS}\n{}", cluster("", &[theirs.route])));
    Hello::clean("").of("a").connect_to(port).publish(QOS1, "a", "x");
}

#[test]
fn a_cluster_without_jetstream_acknowledges_when_all_its_routes_have_said_so() {
    let route = free_port();
    let (_front, port) = start(Leat(1), "front", &cluster("", &[route]));
    let mut device = publish_unacknowledged(port);
    let _other = Site::start_at(Leat(1), route, &cluster("", &[]));
    device.expect_ack(PUBACK, 1);
}

const ACCOUNTS: &str = "accounts {
  A { jetstream: enabled, users: [{user: a, password: x}] }
  LOCAL { jetstream: enabled, users: [{user: local, password: x}] }
  SYS { users: [{user: sys, password: x}] }
}
system_account: SYS";

/// A server with the domain `hub`.
fn hub_text(more: &str) -> String {
    format!("jetstream {{ store_dir: store, domain: hub }}\n{ACCOUNTS}\n{more}")
}

/// A leafnode that names that domain, and has no JetStream.
fn start_borrower(port: u16) -> (Site, u16) {
    let [system, own] = [("sys", "SYS"), ("a", "A")]
        .map(|(user, account)| format!("{{url: \"nats://{user}:x@127.0.0.1:{port}\", account: {account}}}"));
    let text = format!("jetstream {{ enabled: false, domain: hub }}\nleafnodes {{ remotes: [{system}, {own}] }}");
    start(Leat(1), "leaf", &format!("{text}\n{ACCOUNTS}"))
}

#[test]
fn a_leafnode_without_jetstream_acknowledges_when_it_cannot_use_that_of_its_hub() {
    side_by_side([Reference, Leat(1)], |kind| {
        let port = free_port();
        let (_leaf, at_leaf) = start_borrower(port);
        Hello::clean("").of("local").connect_to(at_leaf).publish(QOS1, "a", "x");
        let mut device = Hello::clean("").of("a").connect_to(at_leaf);
        device.send_publish(QOS1, "a", 1, b"", "x");
        let _hub = start(kind, "hub", &hub_text(&format!("leafnodes {{ listen: \"127.0.0.1:{port}\" }}")));
        device.expect_ack(PUBACK, 1);
    });
}

#[test]
fn a_leafnode_waits_for_the_next_hub_when_one_without_a_store_for_it_has_gone() {
    let port = free_port();
    let (leaf, at_leaf) = start_borrower(port);
    let accepting = hub_text(&format!("leafnodes {{ listen: \"127.0.0.1:{port}\" }}"));
    let (mut hub, _) = start(Reference, "hub", &accepting);
    Hello::clean("").of("a").connect_to(at_leaf).publish(QOS1, "a", "x");
    hub.server.kill();
    wait_until("the leafnode has noticed", TIMEOUT, || leaf.server.get_json("/leafz")["leafnodes"] == 0);
    let mut device = publish_unacknowledged_as(Hello::clean("").of("a"), at_leaf);
    hub.server.restart_same_port();
    device.expect_ack(PUBACK, 1);
}

#[test]
fn frames_may_be_larger_than_what_a_leafnode_takes() {
    let (port, route) = (free_port(), free_port());
    let accepting = format!("leafnodes {{ listen: \"127.0.0.1:{port}\" }}\n{}", cluster("", &[route]));
    let (hub, at_hub) = start(Leat(1), "hub", &hub_text(&accepting));
    let _mate = Site::start_at(Leat(1), route, &hub_text(&format!("server_name: mate\n{}", cluster("", &[hub.route]))));
    Hello::persistent("first").of("a").connect_to(at_hub);
    let (leaf, at_leaf) = start_borrower(port);
    let mut device = Hello::persistent("d").of("a").connect_to(at_leaf);
    assert_eq!(Hello::persistent("d").of("local").attempt(&leaf.server).connack, [0, 3], "it has no remote");
    let payloads = [70_000, (1 << 20) - 200].map(|bytes| "x".repeat(bytes));
    ["r/0", "r/1"].into_iter().zip(&payloads).for_each(|(topic, it)| device.publish(QOS1 | RETAIN, topic, it));
    device.subscribe("r/+", 0);
    payloads.iter().for_each(|payload| assert!(device.next_publish().payload == *payload));
}
