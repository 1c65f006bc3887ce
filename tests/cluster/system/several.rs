//! Servers of both programs count each other, hear each other leave, and share the limits of accounts.

use serde_json::{Value, json};

use super::{HUB_BLOCK, Site, ask, document, event, gateway_block, leaf_block, listener, login, mesh, request};
use crate::cluster::nodes::Kind::{Leat, Reference};
use crate::cluster::sites::reach;
use crate::support::{Client, TIMEOUT, wait_for, wait_until};

const FULL: &str = "-ERR 'maximum account active connections exceeded'\r\n";

/// The names of the servers that answer, in order.
fn answering(client: &mut Client, subject: &str, count: usize) -> Value {
    request(client, subject, "", count);
    let mut names: Vec<Value> =
        client.next_msgs(count).iter().map(|it| document(it)["server"]["name"].take()).collect();
    names.sort_by_key(Value::to_string);
    names.into()
}

/// A listener at `site` of which `other` knows: interest and requests travel in order.
fn known_listener(site: &Site, subject: &str, other: &Site) -> Client {
    let client = listener(site, subject);
    ask(&mut site.user("sys"), &other.subject("IDZ"), "");
    client
}

/// Whether one more client of the account with a limit is let in.
fn enter(site: &Site) -> Option<Client> {
    let mut client = site.server.connect();
    client.send(format!("CONNECT {}\r\nPING\r\n", login("few")));
    let answer = client.read_up_to(1);
    assert!(answer == b"PONG\r\n" || answer == FULL.as_bytes(), "{}", String::from_utf8_lossy(&answer));
    (answer != FULL.as_bytes()).then_some(client)
}

#[test]
fn each_server_of_a_cluster_answers_at_each() {
    let sites = mesh([Leat(1), Reference, Leat(2)], "");
    let mut clients = sites.each_ref().map(|site| site.user("a"));
    clients.iter_mut().for_each(|client| client.subscribe("foo.* q", "1"));
    let all = json!(["n0", "n1", "n2"]);
    for (site, client) in sites.iter().zip(&mut clients) {
        assert_eq!(answering(&mut site.user("sys"), "$SYS.REQ.SERVER.PING", 3), all);
        assert_eq!(answering(client, "$SYS.REQ.ACCOUNT.PING.CONNZ", 3), all);
        assert_eq!(ask(client, "$SYS.REQ.USER.INFO", "")["server"]["id"], site.id);
        wait_until("all subscribers count", TIMEOUT, || ask(client, "$SYS.DEBUG.SUBSCRIBERS", "foo.a q") == 3);
        assert_eq!(ask(client, "$SYS.DEBUG.SUBSCRIBERS", "foo.a other"), 0);
    }
    assert!(!sites[1].server.stderr().contains("[ERR]"), "{}", sites[1].server.stderr());
}

#[test]
fn servers_answer_over_gateways_and_leafnodes() {
    for (middle, outer) in [(Leat(2), Reference), (Reference, Leat(1))] {
        let far = Site::start(outer, "far", &gateway_block("FAR", None));
        let hub = Site::start(middle, "hub", &(gateway_block("C", Some(&far)) + HUB_BLOCK));
        let mut joined = listener(&hub, "$SYS.ACCOUNT.B.>");
        let leaf = Site::start(outer, "leaf", &leaf_block(&hub, &["sys", "b"]));
        [&far, &hub, &leaf].iter().for_each(|site| site.await_active(3));
        assert_eq!(answering(&mut hub.user("sys"), "$SYS.REQ.SERVER.PING.VARZ", 3), json!(["far", "hub", "leaf"]));
        let inbound = &hub.server.get_json("/gatewayz")["inbound_gateways"]["FAR"];
        assert_eq!(inbound[0]["connection"]["name"], far.id);
        let link = event(&mut joined, |it| it["client"]["kind"] == "Leafnode" && it["server"]["name"] == "hub");
        ask(&mut hub.user("sys"), &hub.subject("KICK"), &json!({"cid": link["client"]["id"]}).to_string());
        event(&mut joined, |it| it["reason"] == "Kicked");
        wait_until("gateways hear of its return", TIMEOUT, || joined.next_msg().subject.ends_with("LEAFNODE.CONNECT"));
    }
}

#[test]
fn a_server_says_that_it_leaves() {
    for (leaving, staying, signal, events) in [
        (Leat(2), Reference, libc::SIGINT, &["SHUTDOWN"][..]),
        (Leat(2), Reference, libc::SIGTERM, &["SHUTDOWN"]),
        (Leat(1), Reference, libc::SIGUSR2, &["LAMEDUCK", "SHUTDOWN"]),
        (Reference, Leat(2), libc::SIGINT, &["SHUTDOWN"]),
    ] {
        let [leaving, staying] = mesh([leaving, staying], "");
        let listen = |name| known_listener(&staying, &format!("$SYS.SERVER.{}.{name}", leaving.id), &leaving);
        let listeners: Vec<_> = events.iter().map(listen).collect();
        leaving.server.signal(signal);
        for mut listener in listeners {
            assert_eq!(document(&listener.next_msg())["name"], "n0");
        }
        staying.await_active(1);
    }
}

#[test]
fn the_limit_of_an_account_holds_for_all_servers_together() {
    for kinds in [[Leat(2), Reference], [Reference, Leat(2)], [Leat(1), Leat(1)]] {
        let [mut there, here] = mesh(kinds, "");
        let mut counts = known_listener(&here, "$SYS.ACCOUNT.FEW.SERVER.CONNS", &there);
        let [first, _second] = [there.user("few"), there.user("few")];
        event(&mut counts, |it| it["conns"] == 2);
        // Behind the event.
        ask(&mut here.user("sys"), &here.subject("IDZ"), "");
        assert!(enter(&here).is_none(), "{kinds:?}");
        drop(first);
        let _third = wait_for("a place is free", TIMEOUT, || enter(&here));
        if kinds[1] != Reference {
            there.server.kill();
            wait_for("the places at a failed server are free", TIMEOUT, || enter(&here));
        }
    }
}

#[test]
fn a_new_server_asks_for_the_counts() {
    let [there] = mesh([Reference], "");
    let _clients = [there.user("few"), there.user("few")];
    let mut answers = listener(&there, "$SYS._INBOX_.*");
    let here = Site::start(Leat(2), "new", &super::cluster_block(Some(&there)));
    event(&mut answers, |it| it["conns"] == 2);
    // Behind the answer: on the route, and then in the queue of the system account.
    let mut sys = here.user("sys");
    reach(&mut there.user("sys"), &mut sys);
    ask(&mut sys, &here.subject("IDZ"), "");
    assert!(enter(&here).is_none());
}

/// The other server is played by a client of the system account.
#[test]
fn the_newest_connections_go_where_there_are_too_many() {
    for kind in super::KINDS {
        let site = Site::start(kind, "one", HUB_BLOCK);
        let (mut older, mut newer, mut sys) = (site.user("few"), site.user("few"), site.user("sys"));
        let mut report = |seq, conns, leafnodes| {
            let report =
                json!({"server": {"id": "X", "seq": seq}, "acc": "FEW", "conns": conns, "leafnodes": leafnodes});
            sys.publish("$SYS.SERVER.ACCOUNT.FEW.CONNS", report.to_string());
            ask(&mut sys, &site.subject("IDZ"), "");
        };
        report(1, 1, 0);
        newer.expect_then_close(FULL);
        older.expect_nothing();
        report(2, 0, 0);
        let mut counts = listener(&site, "$SYS.ACCOUNT.FEW.SERVER.CONNS");
        let _leaf = Site::start(Reference, "leaf", &leaf_block(&site, &["few"]));
        event(&mut counts, |it| it["leafnodes"] == 1);
        report(3, 0, 1);
        event(&mut counts, |it| it["leafnodes"] == 0);
        // It tries again.
        wait_until("the leafnode is refused", TIMEOUT, || {
            site.server.stderr().matches("maximum account active connections exceeded").count() >= 3
        });
        // nats-server sometimes goes on counting a leafnode that it has refused.
        if matches!(kind, Leat(_)) {
            wait_until("its connection is gone", TIMEOUT, || site.server.get_json("/leafz")["leafnodes"] == 0);
        }
    }
}

#[test]
fn links_are_not_counted_as_clients() {
    let there = Site::start(Leat(1), "there", &super::cluster_block(None));
    let here = Site::start(Leat(2), "here", &(super::cluster_block(Some(&there)) + "ping_interval: \"200ms\""));
    let varz = || here.server.get_json("/varz");
    wait_until("events come over a route", TIMEOUT, || varz()["in_msgs"] != 0);
    there.server.signal(libc::SIGSTOP);
    wait_until("a route is stale", TIMEOUT, || varz()["stale_connection_stats"]["routes"] != 0);
    let varz = varz();
    for count in ["/total_connections", "/in_client_msgs", "/out_client_bytes", "/stale_connection_stats/clients"] {
        assert_eq!(varz.pointer(count), Some(&json!(0)), "{count}");
    }
}

#[test]
fn events_describe_leafnodes_that_are_let_in_or_refused() {
    let [own, expected] = [Leat(2), Reference].map(|kind| {
        let hub = Site::start(kind, "hub", HUB_BLOCK);
        [("$SYS.ACCOUNT.B.CONNECT", ":x@"), ("$SYS.SERVER.*.CLIENT.AUTH.ERR", ":wrong@")].map(|(subject, password)| {
            let mut events = listener(&hub, subject);
            let _leaf = Site::start(Reference, "leaf", &leaf_block(&hub, &["b"]).replace(":x@", password));
            let event = event(&mut events, |it| it["server"]["name"] == "hub");
            json!([
                event["type"],
                event["reason"],
                (["kind", "name", "user", "ver"].map(|name| &event["client"][name]))
            ])
        })
    });
    assert_eq!(own, expected);
}
