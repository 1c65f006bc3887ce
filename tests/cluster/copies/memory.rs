//! A cluster's stream in memory numbers its messages anew when all its servers have restarted. Sources copy all of them, also
//! if there are more than before by the time that they hear of it.

use serde_json::{Value, json};

use super::servers::Site;
use super::{RETENTIONS, external, numbered};
use crate::cluster::network::{Flow, Network};
use crate::cluster::nodes::{Kind, reference_version};
use crate::harness::skip;
use crate::support::cluster::Cluster;
use crate::support::{free_port, skip_on_peer};

fn a_source_follows_an_origin_that_begins_anew(kind: Kind) {
    skip_on_peer("its stream keeps its identity");
    let (network, port) = (Network::new(), free_port());
    let proxy = network.proxy(0, port);
    let mut origin = Cluster::start_with(&[1, 1, 1], |number, settings| {
        settings.jetstream = Some("domain: origin".to_owned());
        if number == 0 {
            settings.top +=
                &format!("\nleafnodes {{ listen: \"127.0.0.1:{port}\", advertise: \"127.0.0.1:{proxy}\" }}");
        }
    });
    let mut copier = Site::leaf(kind, "copier", proxy, "", "");
    copier.await_links(1);
    let streams =
        RETENTIONS.map(|retention| [1, 3].map(|count| (format!("{retention}{count}"), retention, count))).concat();
    for (name, retention, replicas) in &streams {
        let config = json!({"name": name, "subjects": [format!("{name}.>")], "storage": "memory",
            "retention": retention, "num_replicas": replicas});
        origin.caller(0).expect(&format!("STREAM.CREATE.{name}"), &config);
        copier.copy(name, json!({"sources": [external(name, &Value::Null)]}));
    }
    let publish = |origin: &Cluster, subjects: Vec<String>| {
        let mut caller = origin.caller(0);
        subjects.iter().for_each(|subject| _ = caller.store(subject, subject));
    };
    for (name, ..) in &streams {
        copier.await_joined(name);
        publish(&origin, numbered(name, 1..=2));
        copier.await_messages(name, 2);
    }
    // A copier does not wait until its consumer would outlast a restart. Definitions are written in order.
    for name in ["interest1", "interest3"] {
        let body =
            json!({"stream_name": name, "config": {"durable_name": "later", "filter_subject": format!("{name}.0")}});
        origin.caller(0).expect(&format!("CONSUMER.CREATE.{name}.later"), &body);
    }

    network.set([Flow::Down; 2]);
    copier.await_links(0);
    (0..3).for_each(|server| origin.stop(server, libc::SIGTERM));
    (0..3).for_each(|server| origin.restart(server));
    origin.await_healthy();
    streams.iter().for_each(|(name, ..)| publish(&origin, numbered(name, 3..=7)));
    network.set([Flow::Free; 2]);
    streams.iter().for_each(|(name, ..)| copier.await_subjects(name, &numbered(name, 1..=7)));
}

#[test]
fn leat_follows_an_origin_that_begins_anew() {
    a_source_follows_an_origin_that_begins_anew(Kind::Leat(1));
}

#[test]
fn the_reference_follows_an_origin_that_begins_anew() {
    if reference_version() < (2, 15) {
        skip("it checks no identity");
    }
    a_source_follows_an_origin_that_begins_anew(Kind::Reference);
}
