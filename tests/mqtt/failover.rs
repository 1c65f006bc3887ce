//! Sessions in a cluster of three.

use serde_json::json;

use super::device::{Device, Hello, PUBACK, PUBCOMP, PUBREC, PUBREL, QOS1, QOS2, RETAIN};
use crate::support::cluster::Cluster;
use crate::support::{TIMEOUT, free_port, wait_until};

pub(super) const STREAM: &str = "$MQTT";

/// Its servers keep their ports for MQTT when they are started again.
pub(super) fn start_with(keys: &str) -> Cluster {
    Cluster::start_with(&[2, 1, 2], |_, settings| {
        settings.top += &format!("\nmqtt {{ listen: \"127.0.0.1:{}\"\n{keys} }}", free_port());
    })
}

/// Takes so many messages at QoS 2, with all their steps. None may be published or released twice on one connection.
fn receive_exactly_once(device: &mut Device, count: usize) -> Vec<String> {
    let (mut payloads, mut open) = (Vec::new(), std::collections::BTreeSet::new());
    while payloads.len() < count || !open.is_empty() {
        let (first, body) = device.next_packet().expect("the connection outlasts the election");
        if first == PUBREL {
            assert!(open.remove(&body[..2]), "a second PUBREL");
            device.send(PUBCOMP, &body[..2]);
        } else {
            let message = device.parse_publish(first, &body);
            open.insert(message.id.to_be_bytes().to_vec());
            device.ack(PUBREC, message.id);
            payloads.push(message.payload);
        }
    }
    payloads
}

#[test]
fn connections_outlast_the_death_of_the_leader_and_get_each_message_once() {
    const COUNT: u16 = 3000;
    let mut cluster = start_with("");
    let (mut publisher, mut subscriber) =
        (Hello::clean("p").connect(&cluster[0]), Hello::persistent("s").connect(&cluster[1]));
    subscriber.subscribe("a", 2);
    cluster.await_current(STREAM);
    cluster.make_leader(STREAM, 2);
    std::thread::scope(|scope| {
        let received = scope.spawn(|| receive_exactly_once(&mut subscriber, COUNT.into()));
        for first in (1..=COUNT).step_by(500) {
            (first..first + 500).for_each(|id| publisher.send_publish(QOS2, "a", id, b"", &id.to_string()));
            match first {
                1001 => cluster.kill(2),
                2001 => _ = cluster.caller(0).request(&format!("STREAM.LEADER.STEPDOWN.{STREAM}"), &json!({})),
                _ => {}
            }
            (first..first + 500).for_each(|id| publisher.expect_ack(PUBREC, id));
        }
        assert_eq!(received.join().unwrap(), Vec::from_iter((1..=COUNT).map(|id| id.to_string())));
    });
}

#[test]
fn a_new_leader_does_not_release_again_what_the_connection_has_released() {
    let mut cluster = start_with("");
    let (mut publisher, mut subscriber) =
        (Hello::clean("p").connect(&cluster[0]), Hello::persistent("s").connect(&cluster[1]));
    subscriber.subscribe("a", 2);
    cluster.await_current(STREAM);
    cluster.make_leader(STREAM, 2);
    publisher.publish(QOS2, "a", "before");
    let id = subscriber.next_publish().id;
    subscriber.ack(PUBREC, id);
    subscriber.expect_ack(PUBREL, id);
    cluster.kill(2);
    publisher.publish(QOS2, "a", "after");
    assert_eq!(subscriber.next_publish().payload, "after");
}

#[test]
fn a_session_follows_its_client_and_outlasts_more_replicas_and_the_loss_of_its_server() {
    let mut cluster = start_with("stream_replicas: 1");
    let mut former = Hello::persistent("s").connect(&cluster[0]);
    former.subscribe("a", 1);
    Hello::clean("p").connect(&cluster[2]).publish(QOS1 | RETAIN, "a", "1");
    assert_eq!(former.next_publish().payload, "1");
    let (first, mut caller) = (cluster.await_leader(STREAM), cluster.caller(0));
    let mut config = caller.expect(&format!("STREAM.INFO.{STREAM}"), &json!({}))["config"].take();
    config["num_replicas"] = 3.into();
    caller.expect(&format!("STREAM.UPDATE.{STREAM}"), &config);
    wait_until("it has three replicas", TIMEOUT, || {
        let info = caller.request(&format!("STREAM.INFO.{STREAM}"), &json!({}));
        info["cluster"]["replicas"]
            .as_array()
            .is_some_and(|all| all.iter().filter(|it| it["current"] == true).count() == 2)
    });
    let mut next = Hello::persistent("s").connect(&cluster[1]);
    assert_eq!((former.farewell(), next.next_publish().flags), (None, 10));
    cluster.kill(first);
    let mut last = Hello::persistent("s").connect(&cluster[cluster.others(first)[0]]);
    assert_eq!(last.receive(), "10 a 1");
    last.subscribe("a", 0);
    assert_eq!(last.receive(), "1 a 1");
}

#[test]
fn acknowledgements_from_before_the_restore_of_a_volume_complete_no_new_message() {
    // The subscriber's server has no JetStream, so that the majority does not need it while it is paused.
    let far = 3;
    let mut cluster = Cluster::start_with(&[1; 4], |number, settings| {
        settings.top += "\nmqtt { listen: \"127.0.0.1:-1\", stream_replicas: 1 }";
        settings.jetstream.take_if(|_| number == far);
    });
    Hello::persistent("s").connect(&cluster[0]).subscribe("a", 1);
    let keeper = cluster.await_leader(STREAM);
    let near = cluster.others(keeper)[0];
    let (mut subscriber, mut publisher) =
        (Hello::persistent("s").connect(&cluster[far]), Hello::clean("").connect(&cluster[near]));
    let snapshot = cluster.snapshot(keeper);
    cluster.restart(keeper);
    publisher.publish(QOS1, "a", "old");
    let old = subscriber.next_publish();
    cluster.kill(keeper);
    subscriber.ack(PUBACK, old.id);
    subscriber.send(0xC0, b"");
    subscriber.expect(0xD0);
    cluster.pause(far);
    cluster.restore(keeper, &snapshot);
    cluster.restart(keeper);
    publisher.publish(QOS1, "a", "new");
    // The next leader takes the message for one that may have been sent.
    cluster.restart(keeper);
    cluster.resume(far);
    assert_eq!(subscriber.farewell(), None);
    assert!(Hello::persistent("s").connect(&cluster[near]).receive().ends_with(" a new"));
}

#[test]
fn a_connection_whose_subscription_a_restored_volume_lacks_is_closed() {
    let far = 3;
    let mut cluster = Cluster::start_with(&[1; 4], |number, settings| {
        settings.top += "\nmqtt { listen: \"127.0.0.1:-1\", stream_replicas: 1 }";
        settings.jetstream.take_if(|_| number == far);
    });
    let [mut unchanged, mut changed] = ["u", "c"].map(|id| Hello::persistent(id).connect(&cluster[far]));
    unchanged.subscribe("a", 1);
    let keeper = cluster.await_leader(STREAM);
    let snapshot = cluster.snapshot(keeper);
    cluster.restart(keeper);
    changed.subscribe("a", 1);
    cluster.kill(keeper);
    cluster.restore(keeper, &snapshot);
    cluster.restart(keeper);
    assert_eq!(changed.farewell(), None);
    Hello::clean("").connect(&cluster[far]).publish(QOS1, "a", "new");
    assert!(unchanged.receive().ends_with(" a new"));
}

#[test]
fn a_connection_that_has_completed_what_a_restored_volume_has_open_is_closed() {
    let far = 3;
    let mut cluster = Cluster::start_with(&[1; 4], |number, settings| {
        settings.top += "\nmqtt { listen: \"127.0.0.1:-1\", stream_replicas: 1 }";
        settings.jetstream.take_if(|_| number == far);
    });
    let mut subscriber = Hello::persistent("s").connect(&cluster[far]);
    subscriber.subscribe("a", 1);
    subscriber.publish(QOS1, "a", "open");
    let (open, keeper) = (subscriber.next_publish(), cluster.await_leader(STREAM));
    let snapshot = cluster.snapshot(keeper);
    cluster.restart(keeper);
    subscriber.ack(PUBACK, open.id);
    subscriber.publish(QOS1, "other", "behind the acknowledgement");
    cluster.kill(keeper);
    subscriber.send_publish(QOS1, "other", 9, b"", "waits");
    cluster.restore(keeper, &snapshot);
    cluster.restart(keeper);
    while subscriber.next_packet().is_some() {}
    assert!(Hello::persistent("s").connect(&cluster[far]).receive().ends_with(" a open"));
}

#[test]
fn clean_sessions_connect_and_talk_without_a_majority_and_nothing_is_acknowledged() {
    let mut cluster = start_with("");
    Hello::persistent("s").connect(&cluster[0]).subscribe("a", 1);
    cluster.await_current(STREAM);
    [1, 2].into_iter().for_each(|number| cluster.kill(number));
    let [mut publisher, mut subscriber, mut waiting] =
        ["p", "other", "w"].map(|id| Hello::clean(id).connect(&cluster[0]));
    subscriber.subscribe("a", 0);
    waiting.send_publish(QOS1, "a", 1, b"", "stored");
    waiting.send(0xC0, b"");
    waiting.expect(0xD0);
    publisher.publish(0, "a", "live");
    assert_eq!(subscriber.receive(), "0 a live");
    wait_until("health has a warning", TIMEOUT, || {
        cluster[0].get("/healthz").body.contains("is not served by its stream")
    });
    cluster.restart(1);
    waiting.expect_ack(PUBACK, 1);
    assert_eq!(subscriber.receive(), "0 a stored");
    assert!(Hello::persistent("s").connect(&cluster[1]).receive().ends_with(" a stored"));
}
