//! Replication links: who gets one, and what it outlasts. Their frames are tested in `src/server/links_tests.rs`.

use serde_json::{Value, json};

use crate::cluster::nodes::Kind::{Leat, Reference};
use crate::cluster::sites::{Site, cluster, tls};
use crate::support::tls::Authority;
use crate::support::{Client, TIMEOUT, free_port, side_by_side, wait_until};

fn named(name: &str, rest: &str) -> String {
    format!("server_name: {name}\njetstream {{ store_dir: store }}\n{rest}")
}

fn count(site: &Site, peer: &str, event: &str) -> usize {
    site.server.stderr().matches(&format!("Replication link to {peer:?} {event}")).count()
}

fn await_links(site: &Site, peer: &str, opened: usize) {
    wait_until(&format!("{opened} links to {peer} have opened"), TIMEOUT, || count(site, peer, "opened") >= opened);
}

#[test]
fn links_pass_the_tls_and_login_of_routes_and_outlast_a_reload_of_those() {
    let authority = Authority::new();
    let text = |name: &str, password: &str, keys: &str, routes: &[u16]| {
        let login = format!("authorization {{ user: u, password: {password}, timeout: 10 }}");
        let keys = format!("{}{login}\npermissions {{ import: \"a.>\" }}\n{keys}", tls(&authority, "server", ""));
        named(name, &cluster(&keys, routes))
    };
    let first = Site::start(Leat(1), &text("one", "p", "pool_size: -1, compression: s2_fast", &[]));
    let second = Site::start(Leat(2), &text("two", "p", "compression: s2_fast", &[first.route]));
    for (site, peer) in [(&first, "two"), (&second, "one")] {
        site.server.await_stderr(&format!("Replication link to {peer:?} opened (connections: 2)"));
        assert_eq!((site.routes().len(), &site.server.get_json("/connz")["total"]), (1, &json!(0)));
    }
    first.reload(&text("one", "p", "", &[]));
    second.await_routes(4);
    assert_eq!(count(&first, "two", "closed"), 0);
    first.reload(&text("one", "another", "", &[]));
    first.server.await_stderr("Replication link to \"two\" closed: Authentication Failure");
    second.reload(&text("two", "another", "", &[first.route]));
    await_links(&first, "two", 2);
}

#[test]
fn servers_that_dial_each_other_and_themselves_link_again_after_a_kill() {
    let ports = [(); 3].map(|()| free_port());
    let start = |n: usize| Site::start_at(Leat(1 + n % 2), ports[n], &named(&format!("n{n}"), &cluster("", &ports)));
    let mut sites = [0, 1, 2].map(start);
    for (site, peer) in [(0, "n1"), (0, "n2"), (1, "n2")] {
        await_links(&sites[site], peer, 1);
    }
    let opened = count(&sites[0], "n2", "opened");
    sites[2].server.restart_same_port();
    await_links(&sites[0], "n2", opened + 1);
    await_links(&sites[2], "n1", 1);
}

#[test]
fn a_second_server_of_a_name_gets_a_link_only_when_the_first_has_gone() {
    let seed = Site::start(Leat(1), &named("seed", &cluster("", &[])));
    let text = named("twin", &cluster("", &[seed.route]));
    let first = Site::start(Leat(1), &text);
    await_links(&seed, "twin", 1);
    let second = Site::start(Leat(1), &text);
    second.server.await_stderr("Another server named \"twin\" has a replication link");
    assert_eq!(count(&seed, "twin", "closed"), 0);
    drop(first);
    await_links(&second, "seed", 1);
}

#[test]
fn only_a_member_that_replicates_gets_a_link() {
    let site = Site::start(Leat(1), &named("one", &cluster("pool_size: -1", &[])));
    let introduce = |info: &Value| {
        let mut peer = Client::connect(([127, 0, 0, 1], site.route).into());
        peer.send(format!("CONNECT {{\"cluster\":\"C\"}}\r\nINFO {info}\r\n"));
        peer
    };
    let link = |id: &str, number: u64| introduce(&json!({"server_id": id, "link": {"attempt": 1, "number": number}}));
    let refusal = |mut peer: Client| String::from_utf8_lossy(&peer.read_to_end()).into_owned();
    let replication = json!({"version": 1, "shards": 1, "has_server_name": true, "has_cluster_name": true});
    let _members = [
        json!({"server_id": "PLAIN", "server_name": "plain"}),
        json!({"server_id": "TWO", "server_name": "two", "has_streams": true, "replication": replication}),
    ]
    .map(|info| introduce(&info));
    site.await_routes(2);
    for id in ["STRANGER", "PLAIN"] {
        assert!(refusal(link(id, 0)).contains("needs a route from a server that replicates"));
    }
    assert!(refusal(link("TWO", 7)).contains("out of order"));
    let released = introduce(&json!({"server_id": "OLD", "server_name": "old", "has_streams": true}));
    assert!(refusal(released).contains("streams are not replicated between their versions of Leat"));

    let mut member = link("TWO", 0);
    member.expect("+OK\r\n");
    for kind in 0..=u8::MAX {
        member.send([1, 0, 0, 0, kind, 40, 0, 0, 0]);
        member.send([kind; 40]);
    }
    member.send([0xFF; 4]);
    site.server.await_stderr("Replication link to \"two\" closed: Protocol Violation");
    site.server.client().expect_nothing();
}

#[test]
fn servers_that_cannot_replicate_are_refused_with_the_reason() {
    side_by_side(["nats-server", "cluster name"], |case| {
        let first = Site::start(Leat(1), &named("one", &cluster("", &[])));
        let route = cluster("", &[first.route]);
        let (kind, block, reason) = match case {
            "nats-server" => (Reference, route, "streams are not replicated between Leat and nats-server"),
            _ => (Leat(1), route.replace("name: C,", ""), "a jetstream cluster requires `cluster.name`"),
        };
        let second = Site::start(kind, &named("two", &block));
        let refusing = if kind == Reference { &first } else { &second };
        refusing.server.await_stderr(&format!("both have JetStream, and {reason}"));
        assert!(first.routes().is_empty());
    });
}
