//! Messages pass whole through compression, TLS, WebSocket and an HTTP proxy, and through these together.

use std::io::{self, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;
use std::{fs, thread};

use super::*;
use crate::cluster::sites::tls;
use crate::support::tls::{Authority, clear_line};
use crate::support::wait_for;

fn websocket(keys: &str) -> String {
    format!("websocket {{\nlisten: \"127.0.0.1:-1\", compression: true\n{keys}\n}}\n")
}

#[test]
fn each_mode_of_compression() {
    in_each_role(|hub, leaf| {
        for (settings, outcome) in [
            (["off", "s2_best"], ["off", "off"]),
            (["s2_fast", "off"], ["off", "off"]),
            (["accept", "accept"], ["off", "off"]),
            (["accept", "s2_better"], ["s2_better", "s2_better"]),
            (["s2_best", "s2_fast"], ["s2_best", "s2_fast"]),
            (["{mode: s2_auto, rtt_thresholds: [\"1m\"]}", "accept"], ["s2_uncompressed", "s2_fast"]),
        ] {
            let hub = Site::hub(hub, &format!("compression: {}", settings[0]), "");
            let leaf = Site::leaf(leaf, &hub.url(""), &format!("compression: {}", settings[1]), "");
            talk(hub.client(), leaf.client());
            assert_eq!([&hub, &leaf].map(|site| site.links()[0]["compression"].clone()), outcome, "{settings:?}");
        }
    });
}

/// The hub is stopped during the handshake, so that the first round trip is a long one.
#[test]
fn the_level_follows_the_pings() {
    const THRESHOLD: Duration = Duration::from_millis(200);
    let hub = Site::hub(Reference, "", "");
    hub.server.signal(libc::SIGSTOP);
    let keys = format!(
        "first_info_timeout: \"1m\", compression {{ mode: s2_auto, rtt_thresholds: [\"{THRESHOLD:?}\", \"1m\"] }}"
    );
    let leaf = Site::leaf(Leat(1), &hub.url(""), &keys, "ping_interval: \"100ms\", ping_max: 1000");
    leaf.server.await_stderr("Leafnode connection created");
    thread::sleep(THRESHOLD);
    hub.server.signal(libc::SIGCONT);
    leaf.await_links(1);
    wait_until("the level has fallen", TIMEOUT, || leaf.links()[0]["compression"] == "s2_uncompressed");
    talk(hub.client(), leaf.client());
}

#[test]
fn tls_after_info_and_before_it() {
    let authority = Authority::new();
    in_each_role(|hub, leaf| {
        for (hub_first, leaves_first) in [("false", &[false][..]), ("true", &[true]), ("\"300ms\"", &[true, false])] {
            let hub = Site::hub(hub, &tls(&authority, "server", &format!("handshake_first: {hub_first}")), "");
            for is_first in leaves_first {
                let leaf = Site::leaf(
                    leaf,
                    &hub.url(""),
                    &tls(&authority, "client", &format!("handshake_first: {is_first}")),
                    "",
                );
                talk(hub.client(), leaf.client());
            }
        }
    });
}

#[test]
fn a_certificate_names_the_user() {
    let authority = Authority::new();
    in_each_role(|hub, leaf| {
        let keys = tls(&authority, "server", "verify_and_map: true")
            + "authorization { users: [{user: \"client@example.org\", account: A}] }";
        let hub = Site::hub(hub, &keys, "accounts { A { users: [{user: a, password: a}] } }");
        let [known, unknown, _stranger] =
            ["client", "server", "stranger"].map(|name| Site::leaf(leaf, &hub.url(""), &tls(&authority, name, ""), ""));
        sync(&mut known.client(), &mut hub.user("a"));
        unknown.server.await_stderr("Authorization Violation");
        hub.server.await_stderr("TLS leafnode handshake error");
        assert_eq!(hub.links().len(), 1);
    });
}

#[test]
fn a_leafnode_checks_its_hub() {
    let authority = Authority::new();
    let pinned = format!("insecure: true, pinned_certs: [\"{}\"]", "0".repeat(64));
    for (name, keys, error) in [
        ("stranger", "", "certificate signed by unknown authority"),
        ("client", "", "certificate is not valid for 127.0.0.1"),
        ("server", &pinned, "certificate not pinned"),
    ] {
        let hub = Site::hub(Reference, &tls(&authority, name, ""), "");
        let leaf = Site::leaf(Leat(1), &hub.url(""), &tls(&authority, "client", keys), "");
        leaf.server.await_stderr(error);
        leaf.reload(&remote(&hub.url(""), &tls(&authority, "client", "insecure: true")), "");
        sync(&mut leaf.client(), &mut hub.client());
    }
    let plain = Site::hub(Leat(1), "", "");
    let leaf = Site::leaf(Leat(1), &plain.url("").replace("nats-leaf", "tls"), "", "");
    leaf.server.await_stderr("the hub does not offer TLS");
}

#[test]
fn a_reload_renews_certificates_on_both_sides() {
    let (used, new) = (Authority::new(), Authority::new());
    let hub_keys = tls(&used, "server", "verify: true");
    let mut hub = Site::hub(Leat(1), &hub_keys, "");
    let leaf_keys = remote(&hub.url(""), &tls(&used, "client", ""));
    let leaf = Site::start(Leat(1), 0, &leaf_keys, "");
    hub.await_links(1);
    let port = hub.links()[0]["port"].as_u64().expect("a port");
    for file in ["ca.pem", "server.pem", "server-key.pem", "client.pem", "client-key.pem"] {
        fs::copy(new.path(file), used.path(file)).unwrap();
    }
    hub.reload(&hub_keys, "");
    leaf.reload(&leaf_keys, "");
    let later = Site::start(Reference, 0, &leaf_keys, "");
    sync(&mut later.client(), &mut leaf.client());
    assert!(hub.links().iter().any(|link| link["port"] == port), "the connection has outlived the reloads");
    hub.server.restart_same_port();
    sync(&mut hub.client(), &mut leaf.client());
}

#[test]
fn websockets() {
    const USERS: &str =
        "authorization { users: [{user: a, password: a}, {user: l, password: l, connection_types: [LEAFNODE_WS]}] }";
    let authority = Authority::new();
    let secure = [tls(&authority, "server", ""), tls(&authority, "client", "")];
    in_each_role(|hub, leaf| {
        for (scheme, hub_tls, leaf_tls) in [("ws", "no_tls: true", ""), ("wss", &secure[0], &secure[1])] {
            let hub = Site::hub(hub, "", &(websocket(hub_tls) + USERS));
            let url = format!("{scheme}://l:l@{}/behind/a/proxy", hub.server.websocket_addr());
            for keys in ["", "ws_compression: true", "compression: off", "ws_no_masking: true, compression: s2_fast"] {
                let leaf = Site::leaf(leaf, &url, &format!("{leaf_tls}{keys}"), "");
                talk(hub.user("a"), leaf.client());
            }
            Site::leaf(leaf, &hub.url("l:l@"), "", "").server.await_stderr("Authorization Violation");
        }
    });
}

/// While the hub is stopped, the socket fills up in the middle of a record, a frame of S2 and one of WebSocket.
#[test]
fn output_that_had_to_wait_passes_all_layers() {
    let authority = Authority::new();
    let hub = Site::hub(Reference, "", &websocket(&tls(&authority, "server", "")));
    let leaf =
        Site::leaf(Leat(1), &format!("wss://{}", hub.server.websocket_addr()), &tls(&authority, "client", ""), "");
    let (mut publisher, mut subscriber) = (leaf.client(), hub.client());
    subscriber.subscribe("bulk", "1");
    sync(&mut publisher, &mut subscriber);
    let payload: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(100_003).collect();
    hub.server.signal(libc::SIGSTOP);
    (0..100).for_each(|skipped| publisher.publish("bulk", &payload[skipped..]));
    publisher.fence();
    hub.server.signal(libc::SIGCONT);
    assert!((0..100).all(|skipped| subscriber.next_msg().payload == payload[skipped..]));
}

/// Nobody listens at the address of the remote: only the proxy knows the way to the hub.
#[test]
fn an_http_proxy() {
    let hub = Site::hub(Reference, "", &websocket("no_tls: true"));
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    proxy.set_nonblocking(true).unwrap();
    let target = format!("127.0.0.1:{}", free_port());
    let keys = format!(
        "proxy {{ url: \"http://{}\", username: u, password: p, timeout: \"1m\" }}, first_info_timeout: \"1m\"",
        proxy.local_addr().unwrap()
    );
    let leaf = Site::leaf(Leat(1), &format!("ws://{target}"), &keys, "");
    let answer = |status: &str| {
        let (mut stream, _) = wait_for("the leafnode dials the proxy", TIMEOUT, || proxy.accept().ok());
        let lines = std::iter::repeat_with(|| clear_line(&mut stream).unwrap().trim_end().to_owned());
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        assert_eq!(head[0], format!("CONNECT {target} HTTP/1.1"));
        assert!(head.contains(&"Proxy-Authorization: Basic dTpw".to_owned()), "{head:?}");
        stream.write_all(format!("HTTP/1.1 {status}\r\n\r\n").as_bytes()).unwrap();
        stream
    };
    answer("407 Who are you");
    leaf.server.await_stderr("407 Who are you");
    let (near, far) = (answer("200 OK"), TcpStream::connect(hub.server.websocket_addr()).unwrap());
    for ends in [[&near, &far], [&far, &near]] {
        let [mut from, mut to] = ends.map(|end| end.try_clone().unwrap());
        thread::spawn(move || io::copy(&mut from, &mut to).and_then(|_| to.shutdown(Shutdown::Both)));
    }
    talk(hub.client(), leaf.client());
}
