//! More than two servers: leafnodes that are set up alike, and an origin with replicas.

use std::time::Duration;

use super::*;
use crate::cluster::network::{Flow, Network};
use crate::support::{TIMEOUT, free_port, wait_until};

#[test]
fn leafnodes_with_equal_stream_names_each_get_everything() {
    three_ways(|way| {
        let (network, port) = (Network::new(), free_port());
        let proxy = network.proxy(0, port);
        let mut hub = Site::hub(way.origin, "origin", port, proxy, "");
        let streams = Streams::create(&mut hub, if way.acknowledges() { &["limits", "interest"] } else { &["limits"] });
        let [mut near, mut far] = [("near", port), ("far", proxy)].map(|(domain, port)| {
            let mut leaf = Site::leaf(way.copier, domain, port, "", "");
            hub.await_interest_of(&leaf);
            streams.copy(&mut leaf, &Value::Null);
            streams.names().for_each(|name| leaf.await_joined(name));
            leaf
        });
        let await_copied = |leaf: &mut Site, last| {
            streams.names().for_each(|name| leaf.await_subjects(name, &numbered(name, 1..=last)));
        };
        streams.publish(&mut hub, 1..=3);
        await_copied(&mut far, 3);

        network.set([Flow::Down; 2]);
        hub.await_links(1);
        streams.publish(&mut hub, 4..=6);
        await_copied(&mut near, 6);
        for name in streams.names().filter(|name| name.ends_with("interest")) {
            let has_all = |consumer: &Value| consumer["ack_floor"]["stream_seq"] == 6;
            hub.await_that(name, "knows what one leafnode has", |hub| hub.consumers(name).iter().any(has_all));
            assert!(hub.subjects(name).ends_with(&numbered(name, 4..=6)), "{name} keeps what the other lacks");
        }

        network.set([Flow::Free; 2]);
        await_copied(&mut far, 6);
        streams.names().filter(|name| name.ends_with("interest")).for_each(|name| hub.await_messages(name, 0));
    });
}

#[test]
#[ignore = "waits for elections of the reference"]
fn a_replicated_work_queue_is_copied() {
    let (routes, port) = ([free_port(), free_port()], free_port());
    let urls = routes.map(|port| format!("nats://127.0.0.1:{port}"));
    let cluster = |route: u16| format!("cluster {{ name: C, listen: \"127.0.0.1:{route}\", routes: {urls:?} }}");
    let mut hub = Site::hub(Reference, "origin", port, port, &cluster(routes[0]));
    let _second = Site::hub(Reference, "origin", free_port(), port, &cluster(routes[1]));
    let mut leaf = Site::leaf(Leat(1), "copier", port, "", "");
    // A cluster answers nothing during an election.
    let config = json!({"name": "Q", "subjects": ["Q.>"], "retention": "workqueue", "num_replicas": 2}).to_string();
    wait_until("the stream has a leader", 4 * TIMEOUT, || {
        let (mut client, inbox) = (hub.server.client(), format!("inbox.{}", fastrand::u64(..)));
        client.send(format!("SUB {inbox} 1\r\nPUB $JS.API.STREAM.CREATE.Q {inbox} {}\r\n{config}\r\n", config.len()));
        client.next_msg_within(Duration::from_secs(2)).is_some_and(|answer| answer.text().contains("\"leader\""))
    });
    hub.publish(&numbered("Q", 1..=5));
    leaf.copy("Q", json!({"sources": [external("Q", &Value::Null)]}));
    leaf.await_subjects("Q", &numbered("Q", 1..=5));
    hub.await_messages("Q", 0);
}
