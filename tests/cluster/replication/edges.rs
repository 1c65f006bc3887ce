//! A replicated hub and a replicated edge keep their own streams, and copy each other's through failovers on both sides.

use serde_json::{Value, json};

use super::{assert_each_replica_has, consume, contents, create, create_consumer, fill, texts};
use crate::support::cluster::{Cluster, ELECTION};
use crate::support::js_api::error_of;
use crate::support::{free_port, wait_until};

/// Both have three servers, and each server of the edge knows all of the hub.
fn hub_and_edge() -> [Cluster; 2] {
    let ports = [(); 3].map(|()| free_port());
    let hub = Cluster::start_with(&[1, 2, 1], |number, settings| {
        (settings.cluster_name, settings.jetstream) = ("H", Some("domain: hub".to_owned()));
        settings.top += &format!("\nleafnodes {{ listen: \"127.0.0.1:{}\" }}", ports[number]);
    });
    let urls = ports.map(|port| format!("nats://A:x@127.0.0.1:{port}"));
    let edge = Cluster::start_with(&[1, 1, 2], |_, settings| {
        settings.jetstream = Some("domain: edge".to_owned());
        settings.top += &format!("\nleafnodes {{ reconnect: 1, remotes: [{{ urls: {urls:?}, account: A }}] }}");
    });
    [hub, edge]
}

fn origin(domain: &str, stream: &str) -> Value {
    json!({"name": stream, "external": {"api": format!("$JS.{domain}.API")}})
}

#[test]
fn a_hub_and_an_edge_copy_each_other_through_failovers() {
    let [mut hub, mut edge] = hub_and_edge();
    create(&mut hub.caller(0), "ORDERS", &json!({}));
    create(&mut edge.caller(0), "SALES", &json!({}));
    create(&mut edge.caller(0), "COPY", &json!({"subjects": null, "mirror": origin("hub", "ORDERS")}));
    create(&mut hub.caller(0), "COPY", &json!({"subjects": null, "sources": [origin("edge", "SALES")]}));
    create_consumer(&mut edge.caller(0), "COPY", "c");
    assert_eq!(error_of(&edge.caller(1).request("STREAM.INFO.ORDERS", &Value::Null)), 10059);
    assert_eq!(error_of(&edge.caller(1).insist("$JS.hub.API.STREAM.INFO.ORDERS", &[], "")), 0);

    for (round, [at_hub, at_edge]) in (0..).zip([["ORDERS", "COPY"], ["COPY", "SALES"]]) {
        let victims = [hub.await_current(at_hub), edge.await_current(at_edge)];
        let [mut here, mut there] =
            [(&hub, victims[0]), (&edge, victims[1])].map(|(it, at)| it.caller(it.others(at)[0]));
        let mut publish = |first: u64| {
            fill(&mut there, "ORDERS", first..=first + 4);
            fill(&mut here, "SALES", first..=first + 4);
        };
        publish(10 * round + 1);
        hub.kill(victims[0]);
        edge.kill(victims[1]);
        publish(10 * round + 6);
        let all = texts(1..=10 * round + 10);
        wait_until("both have copied", 2 * ELECTION, || {
            [&mut here, &mut there].map(|it| contents(it, "COPY") == all) == [true; 2]
        });
        assert_eq!(consume(&mut there, "COPY", "c"), (round + 1).to_string());
        hub.restart(victims[0]);
        edge.restart(victims[1]);
    }
    assert_each_replica_has(&edge, "COPY", &texts(1..=20));
}
