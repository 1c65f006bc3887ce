//! Planned changes of the leader: where the lead goes, and that clients notice nothing.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::create;
use crate::support::cluster::{Cluster, ELECTION};
use crate::support::{skip_on_peer, wait_for};

/// Returns the next leader of the stream `S`.
fn step_down(cluster: &Cluster, request: &Value) -> usize {
    let former = cluster.await_current("S");
    cluster.caller(0).expect("STREAM.LEADER.STEPDOWN.S", request);
    wait_for("another server leads", ELECTION, || Some(cluster.await_leader("S")).filter(|leader| *leader != former))
}

#[test]
fn the_lead_goes_round_or_to_a_server_with_the_tags() {
    skip_on_peer("it chooses by chance");
    let cluster = Cluster::start_with(&[1, 1, 1], |server, it| it.top += &format!("\nserver_tags: [rack{server}]"));
    create(&mut cluster.caller(0), "S", &json!({}));
    let leaders = [(); 3].map(|()| step_down(&cluster, &json!({})));
    assert_eq!(BTreeSet::from(leaders).len(), 3, "{leaders:?}");

    let by_tag = json!({"placement": {"tags": [format!("RACK{}", leaders[1])]}});
    assert_eq!(step_down(&cluster, &by_tag), leaders[1]);
    let refusal = cluster.caller(0).request("STREAM.LEADER.STEPDOWN.S", &by_tag);
    assert!(refusal["error"]["description"].to_string().contains("no replacement peer"), "{refusal}");
}
