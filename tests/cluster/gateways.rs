//! Clusters of Leat and of the reference find each other by gateways, and their clients reach each other.

use crate::cluster::nodes::Kind::{self, Leat, Reference};
use crate::cluster::sites::{Site, cluster, in_each_role, passing, reach, talk, tls};
use crate::support::config::Config;
use crate::support::tls::Authority;
use crate::support::{Client, TIMEOUT, side_by_side, wait_until};

/// The block of a cluster, with more keys and with one server of each of these other clusters.
pub(crate) fn gateway(name: &str, keys: &str, others: &[(&str, &Site)]) -> String {
    let remote =
        |(name, site): &(&str, &Site)| format!("{{ name: {name}, url: \"nats://127.0.0.1:{}\" }}\n", site.gateway);
    let remotes: String = others.iter().map(remote).collect();
    format!("gateway {{ name: {name}, listen: %gateway%, gateways: [{remotes}]\n{keys}\n}}\n")
}

/// A cluster of two servers, of which only the first is told of other clusters.
fn pair(name: &str, kinds: [Kind; 2], others: &[(&str, &Site)]) -> [Site; 2] {
    let routes = |ports: &[u16]| cluster("", ports).replace("name: C,", "");
    let first = Site::start(kinds[0], &(gateway(name, "", others) + &routes(&[])));
    let second = Site::start(kinds[1], &(gateway(name, "", &[]) + &routes(&[first.route])));
    second.await_routes(4);
    [first, second]
}

fn with_two_clusters(test: impl Fn([Site; 2], [Site; 2]) + Sync) {
    let (leat, mixed) = ([Leat(2), Leat(1)], [Leat(1), Reference]);
    side_by_side([(leat, [Reference; 2]), ([Reference, Leat(2)], mixed), (mixed, leat)], |(east, west)| {
        let east = pair("E", east, &[]);
        let west = pair("W", west, &[("E", &east[0])]);
        east.iter().for_each(|here| west.iter().for_each(|there| here.talks_to(there)));
        test(east, west);
    });
}

#[test]
fn messages_requests_and_queue_groups_cross_two_clusters() {
    with_two_clusters(|east, west| {
        for (home, remote) in [(&east, &west), (&west, &east)] {
            for (here, there) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
                let [mut sender, mut near, mut far] =
                    [&home[here], &home[1 - here], &remote[there]].map(|site| site.server.client());
                let subject = format!("s.{}", fastrand::u64(..));
                ask_with_new_inboxes(&mut sender, &mut far, &format!("{subject}.ask"));

                let five = [subject.as_str(); 5];
                far.send(format!("SUB {subject} workers q\r\n"));
                assert_eq!(passing(&mut sender, &mut far, &five), five);
                near.send(format!("SUB {subject} workers q\r\n"));
                assert_eq!(passing(&mut sender, &mut near, &five), five);
                assert_eq!(reach(&mut sender, &mut far), [""; 0], "the own cluster comes first");
            }
        }
    });
}

fn ask_with_new_inboxes(asking: &mut Client, asked: &mut Client, subject: &str) {
    asked.subscribe(subject, "service");
    assert_eq!(passing(asking, asked, &[subject, "unwanted"]), [subject]);
    for number in 0..5 {
        let inbox = format!("{subject}.inbox.{number}");
        asking.send(format!("SUB {inbox} {number}\r\nPUB {subject} {inbox} 0\r\n\r\n"));
        let reply = asked.next_msg().reply.expect("a request has a reply subject");
        asked.publish(&reply, "answer");
        assert_eq!((reply, asking.next_msg().subject), (inbox.clone(), inbox));
    }
}

#[test]
fn a_server_that_was_learnt_of_takes_over() {
    with_two_clusters(|[mut configured, learnt], west| {
        configured.server.kill();
        west.iter().for_each(|site| site.talks_to(&learnt));
    });
}

#[test]
fn a_server_that_joins_a_cluster_is_told_to_the_others() {
    in_each_role(|accepting, dialling| {
        let east = |routes: &[u16]| gateway("C", "", &[]) + &cluster("", routes);
        let first = Site::start(accepting, &east(&[]));
        let west = Site::start(dialling, &gateway("W", "", &[("C", &first)]));
        first.talks_to(&west);
        let second = Site::start(Leat(1), &east(&[first.route]));
        second.talks_to(&west);
        let is_known = || west.server.get("/varz").body.contains(&format!("127.0.0.1:{}", second.gateway));
        wait_until("its URL is known", TIMEOUT, is_known);
        second.server.signal(libc::SIGINT);
        wait_until("its URL is forgotten", TIMEOUT, || !is_known());
    });
}

#[test]
fn a_third_cluster_is_learnt_of() {
    in_each_role(|middle, outer| {
        let hub = Site::start(middle, &gateway("H", "", &[]));
        let [east, west] = ["E", "W"].map(|name| Site::start(outer, &gateway(name, "", &[("H", &hub)])));
        let [mut here, mut between, mut there] = [&east, &hub, &west].map(|site| site.server.client());
        between.subscribe("once", "1");
        there.subscribe("once", "1");
        talk(&mut here, &mut between);
        talk(&mut between, &mut there);
        talk(&mut here, &mut there);
        assert_eq!(passing(&mut here, &mut there, &["once"]), ["once"]);
        assert_eq!(reach(&mut here, &mut between), ["once"]);
        assert_eq!(reach(&mut between, &mut there), [""; 0], "no cluster passes a message on");
    });
}

#[test]
fn strangers_and_mistakes_are_refused() {
    let keys = "authorization { user: u, password: p, timeout: 10 }\n";
    in_each_role(|accepting, dialling| {
        let friend = Site::start(dialling, &gateway("F", keys, &[]));
        let guard = gateway("C", &format!("{keys} reject_unknown: true"), &[("F", &friend)]);
        let first = Site::start(accepting, &(guard + &cluster("", &[])));
        let unknown = gateway("W", keys, &[("C", &first)]);
        let cases = [
            (unknown.replace(&first.gateway.to_string(), &first.route.to_string()), "\"C\" using wrong port"),
            (unknown, "Connection to gateway \"C\" rejected"),
            (gateway("F", "", &[("C", &first)]), "Gateway Error 'Authorization Violation'"),
            (gateway("F", keys, &[("X", &first)]), "Failing connection to gateway \"X\", remote gateway name is \"C\""),
        ];
        for (site, complaint) in cases.map(|(text, complaint)| (Site::start(dialling, &text), complaint)) {
            site.server.await_stderr(complaint);
        }
        first.talks_to(&friend);
    });
}

#[test]
fn a_cluster_is_dialled_with_its_own_certificate_which_a_reload_replaces() {
    let authority = Authority::new();
    in_each_role(|accepting, dialling| {
        let mapped =
            tls(&authority, "server", "verify_and_map: true") + "authorization { user: \"client@example.org\" }";
        let east = Site::start(accepting, &gateway("E", &mapped, &[]));
        let presenting = |name| {
            let text = gateway("W", &tls(&authority, "server", ""), &[("E", &east)]);
            text.replace("url:", &(tls(&authority, name, "") + "url:"))
        };
        let west = Site::start(dialling, &presenting("stranger"));
        east.server.await_stderr("TLS gateway handshake error");
        west.reload(&presenting("client"));
        east.talks_to(&west);
        let said = west.try_reload(&presenting("client").replace("name: E", "name: N"));
        assert!(said.contains("config reload not supported for Gateway"), "{said}");
    });
}

#[test]
fn a_server_with_an_incomplete_block_does_not_start() {
    for (keys, complaint) in [
        ("port: -1", "gateway has no name"),
        ("name: C", "gateway \"C\" has no port specified"),
        ("name: C, port: -1, gateways: [{name: W}]", "gateway \"W\" has no URL"),
        ("name: C, port: -1, gateways: [{}]", "gateway in the list 0 has no name"),
        ("name: D, port: -1", "cluster name conflicts between cluster and gateway definitions"),
    ] {
        let config = Config::new(&format!("cluster {{ name: C }}\ngateway {{ host: \"127.0.0.1\", {keys} }}"));
        let finished = config.server().start_in_vain();
        assert!(finished.code == Some(1) && finished.stderr.contains(complaint), "{}", finished.stderr);
    }
}
