//! Devices on servers that are linked, with nats-server among them.

use super::device::{Hello, PUBACK, QOS1};
use crate::cluster::nodes::Kind::{self, Leat, Reference};
use crate::cluster::sites::{Site, cluster};
use crate::support::{free_port, side_by_side};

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

#[test]
fn a_server_without_jetstream_acknowledges_nothing_until_it_has_a_route() {
    let route = free_port();
    let (_front, port) = start(Leat(1), "front", &cluster("", &[route]));
    let mut device = Hello::clean("d").connect_to(port);
    device.send_publish(QOS1, "a", 1, b"", "x");
    for _ in 0..3 {
        device.send(0xC0, b"");
        device.expect(0xD0);
    }
    let _other = Site::start_at(Leat(1), route, &cluster("", &[]));
    device.expect_ack(PUBACK, 1);
}
