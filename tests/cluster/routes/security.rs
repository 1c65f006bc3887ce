//! Only servers with the right password or certificate get a route.

use crate::cluster::nodes::Kind::Leat;
use crate::cluster::sites::{Site, cluster, in_each_role, tls};
use crate::support::free_port;
use crate::support::tls::Authority;

fn presenting(credentials: &str, text: &str) -> String {
    text.replace("nats://", &format!("nats://{credentials}@"))
}

#[test]
fn passwords_are_checked_against_a_hash_and_again_at_a_reload() {
    let guard = |password: &str| {
        let hash = bcrypt::hash(password, 4).expect("a hash");
        cluster(&format!("authorization {{ user: u, password: {hash:?}, timeout: 10 }}"), &[])
    };
    in_each_role(|accepting, dialling| {
        let first = Site::start(accepting, &guard("s3cr3t"));
        let text = cluster("", &[first.route]);
        let second = Site::start(dialling, &presenting("u:wr0ng", &text));
        second.server.await_stderr("Route Error 'Authorization Violation'");
        assert!(first.routes().is_empty());
        second.reload(&presenting("u:s3cr3t", &text));
        first.await_routes(4);
        first.talks_to(&second);
        first.reload(&guard("another"));
        first.await_routes(0);
        for site in [first, second].iter().filter(|site| site.server.is_leat()) {
            let shown = site.server.stderr() + &site.server.get("/varz").body;
            assert!(!shown.contains("s3cr3t") && !shown.contains("wr0ng"), "{shown}");
        }
    });
}

#[test]
fn gossip_leads_to_routes_with_tls_password_and_compression() {
    let authority = Authority::new();
    let keys = tls(&authority, "server", "") + "authorization { user: u, password: p }, compression: s2_fast";
    in_each_role(|seed, other| {
        let first = Site::start(seed, &cluster(&keys, &[]));
        let text = presenting("u:p", &cluster(&keys, &[first.route]).replace("//127.0.0.1", "//localhost"));
        let [second, third] = [other, Leat(1)].map(|kind| Site::start(kind, &text));
        third.await_routes(8);
        first.talks_to(&second);
        second.talks_to(&third);
    });
}

#[test]
fn certificates_are_verified_both_ways_and_replaced_by_a_reload() {
    let authority = Authority::new();
    let with = |name, routes: &[u16]| cluster(&tls(&authority, name, ""), routes);
    in_each_role(|accepting, dialling| {
        // Signed by the authority, but not for this host.
        let first = Site::start(accepting, &with("client", &[]));
        let second = Site::start(dialling, &with("server", &[first.route]));
        second.server.await_stderr("TLS route handshake error");
        first.reload(&with("server", &[]));
        first.talks_to(&second);

        let guarded = Site::start(accepting, &with("server", &[]));
        let _stranger = Site::start(dialling, &with("stranger", &[guarded.route]));
        guarded.server.await_stderr("TLS route handshake error");
        assert!(guarded.routes().is_empty());
    });
}

#[test]
fn certificates_say_who_may_connect() {
    let authority = Authority::new();
    let known = format!("routes: [\"nats://localhost:{}\"]", free_port());
    let mapped = "authorization { user: \"client@example.org\" }";
    in_each_role(|accepting, dialling| {
        for (rule, keys, friend, stranger, complaint) in [
            ("verify_and_map: true", mapped, "client", "server", "authentication error"),
            ("verify_cert_and_check_known_urls: true", &known, "server", "client", "authentication error"),
            (&authority.pins(&["client"]), "", "client", "server", "TLS route handshake error"),
        ] {
            let first = Site::start(accepting, &cluster(&(tls(&authority, "server", rule) + keys), &[]));
            let join = |name| Site::start(dialling, &cluster(&tls(&authority, name, ""), &[first.route]));
            let _stranger = join(stranger);
            first.server.await_stderr(complaint);
            assert!(first.routes().is_empty(), "{rule}");
            first.talks_to(&join(friend));
        }
    });
}

#[test]
fn a_reload_disconnects_a_server_that_is_no_longer_pinned() {
    let authority = Authority::new();
    let first = Site::start(Leat(1), &cluster(&tls(&authority, "server", ""), &[]));
    let pinning = |name| cluster(&tls(&authority, "client", &authority.pins(&[name])), &[first.route]);
    let second = Site::start(Leat(2), &pinning("server"));
    second.await_routes(4);
    second.reload(&pinning("stranger"));
    second.server.await_stderr("TLS route handshake error");
    second.await_routes(0);
}
