//! Sockets that connect and say nothing keep nobody out of a listener, and their number stays bounded. Time limits are
//! set so high that none of them ends by itself.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};

use crate::cluster::gateways::gateway;
use crate::cluster::logins::{read_through, upgrade};
use crate::cluster::nodes::Kind::Leat;
use crate::cluster::sites::{Site, cluster};
use crate::support::{TIMEOUT, free_port, require, wait_until};

const PATIENT: &str = "authorization { timeout: 600 }";
const WEBSOCKET: &str = "websocket { listen: \"127.0.0.1:-1\", no_tls: true, handshake_timeout: \"10m\" }";

/// Opens more than `limit` sockets that say only `first`, and waits until the server has closed the excess.
fn crowd(port: u16, limit: usize, first: &str) -> Vec<TcpStream> {
    require::open_files(10_001);
    let connect = |_| {
        let mut socket = TcpStream::connect(SocketAddr::from(([127, 0, 0, 1], port))).expect("the port accepts");
        socket.write_all(first.as_bytes()).and_then(|()| socket.set_nonblocking(true)).expect("the socket is open");
        socket
    };
    let mut sockets: Vec<_> = (0..limit + 20).map(connect).collect();
    wait_until("the excess is closed", TIMEOUT, || {
        sockets.retain_mut(|it| it.read_to_end(&mut Vec::new()).is_err_and(|end| end.kind() == ErrorKind::WouldBlock));
        sockets.len() <= limit
    });
    sockets
}

#[test]
fn a_route_gets_in() {
    let site = Site::start(Leat(1), &cluster(PATIENT, &[]));
    let _crowd = crowd(site.route, 512, "");
    site.talks_to(&Site::start(Leat(1), &cluster("", &[site.route])));
}

#[test]
fn a_gateway_gets_in() {
    let site = Site::start(Leat(1), &gateway("E", PATIENT, &[]));
    let _crowd = crowd(site.gateway, 512, "");
    site.talks_to(&Site::start(Leat(1), &gateway("W", "", &[("E", &site)])));
}

#[test]
fn a_leafnode_gets_in() {
    let port = free_port();
    let hub = Site::start(Leat(2), &format!("leafnodes {{ listen: \"127.0.0.1:{port}\", {PATIENT} }}\n{WEBSOCKET}"));
    for (scheme, port, first) in [("nats", port, ""), ("ws", hub.server.websocket_addr().port(), &upgrade("/leafnode"))]
    {
        let _crowd = crowd(port, 512, first);
        let remote = format!("leafnodes {{ remotes: [{{ url: \"{scheme}://127.0.0.1:{port}\" }}] }}");
        hub.talks_to(&Site::start(Leat(1), &remote));
    }
}

#[test]
fn a_websocket_gets_in() {
    let site = Site::start(Leat(1), WEBSOCKET);
    let _crowd = crowd(site.server.websocket_addr().port(), 4096, "");
    let mut socket = TcpStream::connect(site.server.websocket_addr()).expect("the port accepts");
    socket
        .set_read_timeout(Some(TIMEOUT))
        .and_then(|()| socket.write_all(upgrade("/").as_bytes()))
        .expect("it is open");
    assert!(read_through(&mut socket, "INFO").is_some());
}

/// The time limit of this listener is fixed, so the log has to show that it was not that which made room.
#[test]
fn a_health_probe_gets_in() {
    let site = Site::start(Leat(1), "");
    let _crowd = crowd(site.server.monitor_addr().port(), 1024, "");
    assert_eq!(site.server.get("/healthz").status, 200);
    site.server.await_stderr("More than 1024 monitoring connections are pending: closing some of 127.0.0.1");
}
