//! A server that cannot join those in its configuration, because their JetStream cannot be one, is not ready and says why.

use crate::cluster::gateways::gateway;
use crate::cluster::nodes::Kind::Leat;
use crate::cluster::sites::{Site, cluster};
use crate::support::{TIMEOUT, free_port, wait_until};

const JETSTREAM: &str = "jetstream {}\n";

fn await_health(site: &Site, status: u16) {
    wait_until(&format!("health is {status}"), TIMEOUT, || site.server.get("/healthz").status == status);
}

#[test]
fn unnamed_replicas_that_refuse_each_other_are_alive_but_not_ready() {
    let ports = [(); 3].map(|()| free_port());
    let text = cluster("no_advertise: true", &ports) + JETSTREAM;
    let sites = [0, 1, 2].map(|number| Site::start_at(Leat(1 + number % 2), ports[number], &text));
    for site in &sites {
        wait_until("it is not ready", TIMEOUT, || site.server.get("/healthz?js-server-only=true").status == 503);
        let readiness = site.server.get("/healthz?js-server-only=true");
        assert!(readiness.body.contains("requires `server_name` to be set"), "{}", readiness.body);
        assert_eq!(site.server.get("/healthz?js-enabled-only=true").status, 200);
        site.server.await_stderr("Not ready while 127.0.0.1:");
    }
    let [first, second, third] = sites;
    third.reload(&(cluster("", &[]) + JETSTREAM));
    await_health(&third, 200);
    drop((second, third));
    let _without_streams = [1, 2].map(|number| Site::start_at(Leat(1), ports[number], &cluster("", &ports)));
    await_health(&first, 200);
}

#[test]
fn only_the_newcomer_is_not_ready_when_a_third_server_refuses_it() {
    for service in [JETSTREAM, "streaming { id: same, store: memory }"] {
        let seed = Site::start(Leat(1), &cluster("", &[]));
        let text = cluster("", &[seed.route]) + service;
        let first = Site::start(Leat(1), &text);
        seed.talks_to(&first);
        // JetStream with routes and an empty store looks for others before it serves alone.
        await_health(&first, 200);
        let second = Site::start(Leat(1), &text);
        await_health(&second, 503);
        assert_eq!([&seed, &first].map(|site| site.server.get("/healthz").status), [200; 2]);
        drop(first);
        await_health(&second, 200);
    }
}

#[test]
fn a_refused_gateway_counts_too() {
    let east = Site::start(Leat(1), &(gateway("E", "", &[]) + JETSTREAM));
    let west = Site::start(Leat(1), &(gateway("W", "", &[("E", &east)]) + JETSTREAM));
    await_health(&west, 503);
    drop(east);
    await_health(&west, 200);
}
