//! Servers that staple take only routes and gateways that are not revoked, and `ocsp_peer` judges clients, leafnodes
//! and hubs as the reference does.

use crate::cluster::gateways::gateway;
use crate::cluster::nodes::Kind::{Leat, Reference};
use crate::cluster::sites::{Site, cluster, in_each_role};
use crate::support::ocsp::{Answer, Responder};
use crate::support::tls::TlsStream;
use crate::support::{TIMEOUT, free_port, side_by_side};

const ALWAYS: &str = "ocsp { mode: always }\n";

#[test]
fn servers_that_staple_are_joined() {
    let responder = Responder::start();
    let tls = responder.tls("server", "");
    in_each_role(|accepting, dialling| {
        let first = Site::start(accepting, &(cluster(&tls, &[]) + ALWAYS));
        let second = Site::start(dialling, &(cluster(&tls, &[first.route]) + ALWAYS));
        second.talks_to(&first);
        let east = Site::start(accepting, &(gateway("E", &tls, &[]) + ALWAYS));
        let west = Site::start(dialling, &(gateway("W", &tls, &[("E", &east)]) + ALWAYS));
        west.talks_to(&east);
    });
}

#[test]
fn a_server_that_staples_takes_no_route_of_unknown_status() {
    let responder = Responder::start();
    responder.issue("revoked", crate::support::ocsp::must_staple);
    responder.revoke("revoked");
    let block = |name, routes: &[u16]| cluster(&responder.tls(name, ""), routes);
    side_by_side([Leat(1), Reference], |kind| {
        for (name, error) in [("client", "Router peer missing OCSP Staple"), ("revoked", "Router peer: revoked")] {
            let other = Site::start(kind, &block(name, &[]));
            let own = Site::start(Leat(1), &(block("server", &[other.route]) + ALWAYS));
            own.server.await_stderr(error);
            assert!(own.routes().is_empty());
        }
        let own = Site::start(Leat(1), &(block("server", &[]) + ALWAYS));
        let _other = Site::start(kind, &block("revoked", &[own.route]));
        own.server.await_stderr("OCSP verify fail for [CN=revoked] with CA status [revoked]");
        assert!(own.routes().is_empty());
    });
}

#[test]
fn clients_are_judged_as_by_the_reference() {
    let responder = Responder::start();
    for (name, is_good) in [("revoked", Some(false)), ("unknown", None)] {
        responder.issue(name, |_| ());
        responder.set_good(name, is_good);
    }
    responder.issue("bare", |params| params.custom_extensions.clear());
    for (keys, answer, expected) in [
        ("", Answer::SignedBy("ca"), [true, true, false, false]),
        ("unknown_is_good: true", Answer::SignedBy("ca"), [true, true, false, true]),
        ("warn_only: true", Answer::SignedBy("ca"), [true; 4]),
        ("", Answer::Down, [false, true, false, false]),
        ("allow_when_ca_unreachable: true", Answer::Down, [true; 4]),
        ("allow_when_ca_unreachable: true", Answer::SignedBy("client"), [false, true, false, false]),
    ] {
        responder.answer(answer);
        let text =
            responder.tls("server", &format!("verify: true, ocsp_peer {{ verify: true, ca_timeout: 9\n{keys}\n}}"));
        side_by_side([Leat(1), Reference], |kind| {
            let site = Site::start(kind, &text);
            let got_in = ["client", "bare", "revoked", "unknown"].map(|name| {
                let stream = TlsStream::after_info(site.server.addr(), &responder.authority.client_config(Some(name)));
                stream.and_then(|(_, stream)| stream.login()).is_ok()
            });
            assert_eq!(got_in, expected, "{kind:?} {keys}");
        });
    }
}

#[test]
fn hubs_and_leafnodes_check_each_other() {
    let responder = Responder::start();
    responder.issue("revoked", |_| ());
    responder.revoke("revoked");
    let tls = |name| responder.tls(name, "verify: true, ocsp_peer { verify: true, ca_timeout: 9 }");
    in_each_role(|hub, leaf| {
        for names in [["server", "client"], ["server", "revoked"], ["revoked", "client"]] {
            let port = free_port();
            let hub = Site::start(hub, &format!("leafnodes {{ listen: \"127.0.0.1:{port}\"\n{} }}", tls(names[0])));
            let remote = format!("{{ url: \"nats-leaf://127.0.0.1:{port}\"\n{} }}", tls(names[1]));
            let leaf = Site::start(leaf, &format!("leafnodes {{ remotes: [ {remote} ] }}"));
            match names {
                [_, "revoked"] => hub.server.await_stderr("client not OCSP valid"),
                ["revoked", _] => leaf.server.await_stderr("server not OCSP valid"),
                _ => leaf.talks_to(&hub),
            }
        }
    });
}

#[test]
fn a_revocation_in_the_cache_of_the_reference_holds_until_it_is_taken_back() {
    let responder = Responder::start();
    let text = responder
        .tls("server", "verify: true, ocsp_peer { verify: true, ca_timeout: 60, allow_when_ca_unreachable: true }")
        + &format!("ocsp_cache {{ type: local, local_store: {:?} }}", responder.authority.file("cache"));
    let get_in = |site: &Site| {
        ["server", "client"].map(|name| {
            let stream = TlsStream::after_info(site.server.addr(), &responder.authority.client_config(Some(name)));
            stream.and_then(|(_, stream)| stream.login()).is_ok()
        })
    };
    responder.revoke("client");
    responder.answer(Answer::Timed { age: 100, lifetime: 3600 });
    let mut reference = Site::start(Reference, &text);
    assert_eq!(get_in(&reference), [true, false]);
    reference.server.signal(libc::SIGINT);
    reference.server.wait_exit(TIMEOUT).expect("it saves its cache and ends");

    responder.answer(Answer::Down);
    let site = Site::start(Leat(1), &text);
    assert_eq!(get_in(&site), [true, false]);
    responder.set_good("client", Some(true));
    responder.answer(Answer::Timed { age: 50, lifetime: 3600 });
    assert_eq!(get_in(&site), [true, true]);
}

#[test]
fn the_system_account_hears_of_a_revoked_peer() {
    let responder = Responder::start();
    responder.issue("revoked", |_| ());
    responder.revoke("revoked");
    let tls = |name| responder.tls(name, "verify: true, ocsp_peer { verify: true, ca_timeout: 9 }");
    let events = side_by_side([Leat(1), Reference], |kind| {
        let address = format!("127.0.0.1:{}", free_port());
        let accounts = "accounts { SYS { users: [{user: SYS, password: x}] } }, system_account: SYS";
        let hub = Site::start(kind, &format!("{accounts}\nleafnodes {{ listen: {address:?}\n{} }}", tls("server")));
        let mut listener = hub.server.user("SYS");
        listener.subscribe("$SYS.SERVER.*.OCSP.>", "1");
        let remote = format!("{{ url: \"nats-leaf://{address}\"\n{} }}", tls("revoked"));
        let _leaf = Site::start(Leat(1), &format!("leafnodes {{ remotes: [ {remote} ] }}"));
        ["PEER.LINK.INVALID", "PEER.CONN.REJECT"].map(|end| {
            let message = listener.next_msg();
            let event: serde_json::Value = message.text().parse().expect("JSON");
            assert!(message.subject.ends_with(end) && event["reason"].is_string(), "{message:?}");
            ["type", "kind", "peer", "link"].map(|name| event[name].clone())
        })
    });
    assert_eq!(events[0], events[1]);
}
