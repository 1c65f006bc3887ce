//! The security keys that routes, gateways and leafnodes share have their effect on each of them.

use crate::cluster::nodes::Kind::Leat;
use crate::cluster::sites::Site;
use crate::support::ocsp::Responder;
use crate::support::{Client, side_by_side};

const BLOCKS: [&str; 3] = ["cluster", "gateway", "leafnodes"];

/// A server that listens on [`Site::route`] for this kind of link.
fn accepting(block: &str, keys: &str) -> Site {
    let name = if block == "leafnodes" { "" } else { "name: C" };
    Site::start(Leat(1), &format!("{block} {{ listen: %route%\n{name}\n{keys} }}"))
}

fn dialling(block: &str, to: &Site, keys: &str) -> Site {
    let url = format!("\"nats://127.0.0.1:{}\"", to.route);
    let text = match block {
        "cluster" => format!("cluster {{ name: C, listen: %route%, routes: [{url}]\n{keys} }}"),
        "gateway" => format!("gateway {{ name: D, listen: %route%, gateways: [{{name: C, url: {url}}}]\n{keys} }}"),
        _ => format!("leafnodes {{ remotes: [{{url: {url}\n{keys} }}] }}"),
    };
    Site::start(Leat(1), &text)
}

#[test]
fn a_login_has_a_time_limit() {
    for block in BLOCKS {
        let site = accepting(block, "authorization { user: u, password: p, timeout: 0.1 }");
        Client::connect(([127, 0, 0, 1], site.route).into()).expect_then_close("-ERR 'Authentication Timeout'\r\n");
    }
}

#[test]
fn the_keys_of_tls_say_who_is_joined() {
    let responder = Responder::start();
    responder.issue("revoked", |_| ());
    responder.revoke("revoked");
    responder.issue("nameless", |params| params.subject_alt_names.clear());
    let pins = responder.authority.pins(&["server"]);
    side_by_side(BLOCKS, |block| {
        // Certificate and keys of both sides, and why one of them refuses.
        for (server, own, client, theirs, refusal) in [
            ("server", "ocsp_peer { verify: true, ca_timeout: 60 }", "revoked", "", Some("not OCSP valid")),
            ("server", &pins, "client", "", Some("certificate not pinned")),
            (
                "server",
                "curve_preferences: [CurveP384]",
                "client",
                "curve_preferences: [X25519]",
                Some("handshake error"),
            ),
            ("nameless", "", "client", "", Some("certificate is not valid for")),
            ("nameless", "", "client", "insecure: true", None),
        ] {
            let one = accepting(block, &responder.tls(server, &format!("verify: true\n{own}")));
            let other = dialling(block, &one, &responder.tls(client, theirs));
            match refusal {
                Some(reason) if own.is_empty() => other.server.await_stderr(reason),
                Some(reason) => one.server.await_stderr(reason),
                None => other.talks_to(&one),
            }
        }
    });
}
