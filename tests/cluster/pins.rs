//! A key that a reload removes from `pinned_certs` keeps no connection. `logins` has the listeners, `routes` the routes.

use std::io::Write as _;
use std::net::TcpStream;

use crate::cluster::logins::{read_through, upgrade};
use crate::cluster::nodes::Kind::Leat;
use crate::cluster::sites::{Site, tls};
use crate::support::tls::{Authority, TlsStream, clear_line};
use crate::support::{TIMEOUT, free_port, wait_until};

#[test]
fn a_handshake_that_began_before_the_reload_is_no_way_in() {
    let authority = Authority::new();
    let text = |name| {
        let tls = tls(&authority, "server", &format!("verify: true, {}", authority.pins(&[name])));
        format!("{tls}websocket {{ listen: \"127.0.0.1:-1\", handshake_timeout: 30\n{tls} }}")
    };
    let (site, config) = (Site::start(Leat(2), &text("client")), authority.client_config(Some("client")));
    let mut client = TcpStream::connect(site.server.addr()).unwrap();
    clear_line(&mut client).unwrap();
    let browser = TcpStream::connect(site.server.websocket_addr()).unwrap();
    let mut browser = TlsStream::over(browser, &config).unwrap().into_stream();
    site.reload(&text("server"));

    assert!(TlsStream::over(client, &config).and_then(TlsStream::login).is_err());
    let requests = [(upgrade("/").into_bytes(), "INFO"), (b"\x82\x86\0\0\0\0PING\r\n".to_vec(), "PONG")];
    assert!(!requests.iter().all(|(request, answer)| browser.write_all(request).is_ok() && read_through(&mut browser, answer).is_some()));
}

#[test]
fn clients_in_clear_go_when_keys_are_pinned() {
    let (authority, site) = (Authority::new(), Site::start(Leat(1), ""));
    let mut client = site.server.client();
    site.reload(&tls(&authority, "server", &format!("verify: true, {}", authority.pins(&["client"]))));
    client.expect_close();
}

#[test]
fn a_leafnode_leaves_its_hub() {
    let (authority, port) = (Authority::new(), free_port());
    let hub = Site::start(
        Leat(1),
        &format!("leafnodes {{ listen: \"127.0.0.1:{port}\"\n{} }}", tls(&authority, "server", "")),
    );
    let text = |name| {
        let tls = tls(&authority, "client", &authority.pins(&[name]));
        format!("leafnodes {{ remotes: [{{ url: \"tls://127.0.0.1:{port}\"\n{tls} }}] }}")
    };
    let leaf = Site::start(Leat(2), &text("server"));
    leaf.talks_to(&hub);
    leaf.reload(&text("stranger"));
    leaf.server.await_stderr("certificate not pinned");
    assert_eq!(leaf.server.get_json("/leafz")["leafnodes"], 0);
}

#[test]
fn gateways_are_closed_in_both_directions() {
    let authority = Authority::new();
    let text = |name: &str, pin, more: &str| {
        let tls = tls(&authority, "server", &authority.pins(&[pin]));
        format!("gateway {{ name: {name}, listen: %gateway%\n{tls}{more} }}")
    };
    let near = Site::start(Leat(2), &text("NEAR", "server", ""));
    let remotes = format!("gateways: [{{name: NEAR, url: \"tls://127.0.0.1:{}\"}}]", near.gateway);
    let far = Site::start(Leat(1), &text("FAR", "server", &remotes));
    near.talks_to(&far);
    near.reload(&text("NEAR", "stranger", ""));
    wait_until("no connection is left", TIMEOUT, || !near.server.get_json("/gatewayz").to_string().contains("\"cid\""));
}
