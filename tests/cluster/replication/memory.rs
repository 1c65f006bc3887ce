//! What a server holds for others counts for the account that has caused it.

use serde_json::{Value, json};

use super::create;
use crate::support::cluster::{Cluster, ELECTION};
use crate::support::js_api::error_of;
use crate::support::{skip_on_peer, wait_until};

#[test]
fn a_follower_charges_the_account_for_consumers_and_their_pulls() {
    skip_on_peer("it charges no memory");
    let mut cluster = Cluster::start(&[2, 1, 1]);
    create(&mut cluster.caller(0), "S", &json!({}));
    let leader = cluster.await_current("S");
    let [follower, other] = cluster.others(leader)[..] else { unreachable!() };
    let mut caller = cluster.caller(other);
    let await_charge = |cluster: &Cluster, bytes: std::ops::Range<u64>| {
        wait_until(&format!("{bytes:?}"), ELECTION, || bytes.contains(&cluster[follower].charged_bytes("A")));
    };
    let config = json!({"durable_name": "large", "deliver_policy": "new", "metadata": {"text": "x".repeat(100_000)}});
    caller.expect("CONSUMER.CREATE.S.large", &json!({"stream_name": "S", "config": config}));
    await_charge(&cluster, 100_000..200_000);
    cluster.stop(follower, libc::SIGTERM);
    cluster.restart(follower);
    await_charge(&cluster, 100_000..200_000);
    (0..500).for_each(|_| _ = caller.send("$JS.API.CONSUMER.MSG.NEXT.S.large", &[], ""));
    await_charge(&cluster, 200_000..1_000_000);
    cluster.caller(other).expect("CONSUMER.DELETE.S.large", &Value::Null);
    await_charge(&cluster, 0..100_000);
}

#[test]
fn an_account_that_has_filled_one_server_is_refused_by_all_until_it_shrinks() {
    skip_on_peer("it charges no memory");
    let limit = |server| if server == 0 { "\nleat { memory_limit: 96MB }" } else { "" };
    let cluster = Cluster::start_with(&[1, 1, 1], |server, it| it.top += limit(server));
    let (mut caller, mut subscriber) = (cluster.caller(1), cluster.caller(1).client);
    create(&mut caller, "S", &json!({}));
    cluster.make_leader("S", 1);
    let (padding, mut sids) = ("x".repeat(3000), 100..100_000);
    wait_until("subscriptions are refused", ELECTION, || {
        subscriber.send(String::from_iter(sids.by_ref().take(500).map(|sid| format!("SUB {sid}{padding} {sid}\r\n"))));
        cluster[1].stderr().contains("maximum subscriptions exceeded")
    });
    let mut refusal = || error_of(&caller.request("CONSUMER.CREATE.S", &json!({"stream_name": "S", "config": {}})));
    wait_until("consumers are refused", ELECTION, || refusal() == 10023);
    drop(subscriber);
    wait_until("they are taken again", ELECTION, || refusal() == 0);
}
