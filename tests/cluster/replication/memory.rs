//! What a server holds for others counts for the account that has caused it.

use serde_json::{Value, json};

use super::create;
use crate::support::cluster::{Cluster, ELECTION};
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
