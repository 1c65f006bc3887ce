//! Servers find each other, with exactly the connections that their settings ask for, and tell their clients.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use serde_json::json;

use crate::cluster::nodes::Kind::{Leat, Reference};
use crate::cluster::sites::{ACCOUNTS, Site, cluster, in_each_role, passing, talk};
use crate::support::{TIMEOUT, free_port, side_by_side, wait_until};

/// A pool of three, and the system account.
const USUAL: usize = 4;

fn assert_mesh(sites: &[Site]) {
    sites.iter().for_each(|site| drop(site.await_routes(USUAL * (sites.len() - 1))));
    for (place, site) in sites.iter().enumerate() {
        let (mut here, mut there) = (site.server.client(), sites[(place + 1) % sites.len()].server.client());
        there.subscribe("once", "1");
        assert_eq!(passing(&mut here, &mut there, &["once"]), ["once"]);
    }
}

/// Each server knows only the one before it.
#[test]
fn gossip_completes_mixed_clusters_in_every_order_of_start() {
    let orders =
        (1..7).map(|bits: usize| [0, 1, 2].map(|at| if bits >> at & 1 == 1 { Leat(1 + at % 2) } else { Reference }));
    side_by_side(orders, |kinds| {
        let first = Site::start(kinds[0], &cluster("", &[]));
        let second = Site::start(kinds[1], &cluster("", &[first.route]));
        let third = Site::start(kinds[2], &cluster("", &[second.route]));
        assert_mesh(&[first, second, third]);
    });
}

#[test]
fn servers_that_dial_each_other_and_themselves_keep_one_route_for_each_slot() {
    side_by_side([[Leat(1), Leat(2), Leat(1)], [Leat(2), Reference, Leat(1)]], |kinds| {
        let ports = kinds.map(|_| free_port());
        let start = |(kind, port)| Site::start_at(kind, port, &cluster("", &ports));
        let mut sites = side_by_side(kinds.into_iter().zip(ports), start);
        assert_mesh(&sites);
        sites[0].server.restart_same_port();
        assert_mesh(&sites);
        wait_until("all routes count as configured", TIMEOUT, || {
            sites[0].routes().iter().all(|route| route["is_configured"] == true)
        });
    });
}

#[test]
fn pools_of_any_two_sizes_carry_all_accounts() {
    in_each_role(|accepting, dialling| {
        for (here, there, routes) in [
            ("pool_size: 2", "pool_size: 5", 6),
            ("pool_size: 5", "pool_size: 1", 6),
            ("pool_size: -1", "", 1),
            ("", "pool_size: -1", 1),
            ("accounts: [ACC]", "accounts: [ACC]", 5),
        ] {
            let first = Site::start(accepting, &(cluster(here, &[]) + ACCOUNTS));
            let second = Site::start(dialling, &(cluster(there, &[first.route]) + ACCOUNTS));
            first.await_routes(routes);
            second.await_routes(routes);
            for account in ["A", "ACC"] {
                talk(&mut first.client_of(account), &mut second.client_of(account));
            }
        }
    });
}

#[test]
fn compression_is_agreed_on() {
    let large = "compressible ".repeat(40_000);
    in_each_role(|accepting, dialling| {
        for (here, there, modes) in [
            ("s2_best", "s2_fast", ["s2_best", "s2_fast"]),
            ("accept", "s2_better", ["s2_better"; 2]),
            ("{ mode: s2_auto, rtt_thresholds: [\"1m\"] }", "accept", ["s2_uncompressed", "s2_fast"]),
            ("off", "s2_fast", ["off"; 2]),
            ("s2_fast", "off", ["off"; 2]),
        ] {
            let first = Site::start(accepting, &cluster(&format!("compression: {here}"), &[]));
            let second = Site::start(dialling, &cluster(&format!("compression: {there}"), &[first.route]));
            assert_eq!([&first, &second].map(|site| site.await_routes(USUAL)[0]["compression"].clone()), modes);
            let (mut one, mut other) = (first.server.client(), second.server.client());
            one.subscribe("back", "1");
            other.subscribe("forth", "1");
            talk(&mut one, &mut other);
            one.publish("forth", &large);
            other.publish("back", &large);
            assert!(one.next_msg().text() == large && other.next_msg().text() == large, "{here} with {there}");
        }
    });
}

#[test]
fn generated_names_give_way() {
    in_each_role(|accepting, dialling| {
        let nameless = |routes: &[u16]| cluster("", routes).replace("name: C,", "");
        let name = |site: &Site| site.server.connect().info()["cluster"].clone();
        let first = Site::start(accepting, &nameless(&[]));
        let second = Site::start(dialling, &nameless(&[first.route]));
        first.talks_to(&second);
        assert!(name(&first).is_string());
        assert_eq!(name(&first), name(&second));
        let third = Site::start(Leat(1), &cluster("", &[first.route, second.route]));
        wait_until("the configured name holds", TIMEOUT, || name(&first) == "C" && name(&second) == "C");
        assert_mesh(&[first, second, third]);
    });
}

#[test]
fn another_cluster_and_a_second_server_of_one_name_are_refused() {
    in_each_role(|accepting, dialling| {
        let first = Site::start(accepting, &(cluster("", &[]) + "server_name: twin"));
        let stranger = Site::start(dialling, &cluster("name: D", &[first.route]));
        first.server.await_stderr("Rejecting connection, cluster name \"D\" does not match \"C\"");
        let twin = Site::start(dialling, &(cluster("", &[first.route]) + "server_name: twin"));
        let noticing = if twin.server.is_leat() { &twin } else { &first };
        noticing.server.await_stderr("Remote server has a duplicate name: \"twin\"");
        assert_eq!((first.routes().len(), stranger.routes().len()), (0, 0));
    });
}

#[test]
fn clients_are_told_of_servers_until_those_leave() {
    in_each_role(|staying, leaving| {
        let first = Site::start(staying, &cluster("", &[]));
        let mut client = first.server.connect().login(&json!({"verbose": false, "protocol": 1}));
        let second = Site::start(leaving, &(cluster("", &[first.route]) + "client_advertise: \"localhost:7\""));
        let own = first.server.addr().to_string();
        while client.next_info()["connect_urls"] != json!([own, "localhost:7"]) {}

        let hidden = Site::start(Leat(1), &cluster("no_advertise: true", &[first.route]));
        second.await_routes(2 * USUAL);
        assert_eq!(hidden.server.connect().info()["connect_urls"], json!(null));
        let mut lingering = second.server.connect().login(&json!({"verbose": false, "protocol": 1}));
        second.server.signal(libc::SIGUSR2);
        let last = std::iter::repeat_with(|| lingering.next_info()).find(|info| info["ldm"] == true);
        assert_eq!(last.expect("the search has no other end")["connect_urls"], json!([own]));
        while client.next_info()["connect_urls"].to_string().contains("localhost:7") {}
        first.await_routes(2 * USUAL);
    });
}

#[test]
fn clients_of_websocket_are_told_its_listeners() {
    const UPGRADE: &str = "GET / HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                           Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n";
    const LISTENER: &str = "websocket { listen: \"127.0.0.1:-1\", no_tls: true }";
    in_each_role(|asked, other| {
        let first = Site::start(asked, &(cluster("", &[]) + LISTENER));
        let second = Site::start(other, &(cluster("", &[first.route]) + LISTENER));
        first.await_routes(USUAL);
        let mut socket = TcpStream::connect(first.server.websocket_addr()).expect("the listener is there");
        socket.set_read_timeout(Some(TIMEOUT)).and_then(|()| socket.write_all(UPGRADE.as_bytes())).expect("it is open");
        let mut up_to_info = Vec::new();
        let mut reader = BufReader::new(socket);
        while !up_to_info.ends_with(b"\"]") {
            assert_ne!(reader.read_until(b']', &mut up_to_info).expect("INFO has a list"), 0);
        }
        let urls = json!([&first, &second].map(|site| site.server.websocket_addr().to_string()));
        let said = String::from_utf8_lossy(&up_to_info);
        assert!(said.ends_with(&format!("\"connect_urls\":{urls}")), "{said}");
    });
}

#[test]
fn an_unreachable_route_is_reported_at_the_configured_interval() {
    let port = free_port();
    let early = Site::start(Leat(1), &(cluster("", &[port]) + "connect_error_reports: 3"));
    early.server.await_stderr(&format!("Error trying to connect to route (attempt 3): dial tcp 127.0.0.1:{port}"));
    let log = early.server.stderr();
    assert!(log.contains("(attempt 1)") && !log.contains("(attempt 2)"), "{log}");
    early.talks_to(&Site::start_at(Leat(1), port, &cluster("", &[])));
}

/// Both keep their routes to the first server, so nobody tells of either again.
#[test]
fn a_server_that_was_learnt_of_is_sought_beyond_its_retries() {
    let first = Site::start(Leat(1), &cluster("", &[]));
    let open = cluster("", &[first.route]);
    let second = Site::start(Leat(1), &open);
    second.await_routes(USUAL);
    let third = Site::start(Leat(1), &open);
    second.await_routes(2 * USUAL);
    third.reload(&cluster("authorization { user: u, password: p }", &[first.route]));
    second.await_routes(USUAL);
    let refusals = || third.server.stderr().matches("authentication error").count();
    let before = refusals();
    wait_until("it is dialled in vain twice", TIMEOUT, || refusals() >= before + 2);
    third.reload(&open);
    assert_mesh(&[first, second, third]);
}

#[test]
fn gossip_names_the_advertised_address() {
    in_each_role(|seed, joining| {
        let first = Site::start(seed, &cluster("", &[]));
        let second = Site::start(Leat(1), &cluster("", &[first.route]));
        second.await_routes(USUAL);
        let nowhere = format!("127.0.0.1:{}", free_port());
        let _third = Site::start(joining, &cluster(&format!("advertise: {nowhere:?}"), &[first.route]));
        second.server.await_stderr(&format!("(attempt 1): dial tcp {nowhere}"));
    });
}
