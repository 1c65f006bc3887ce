//! The ping settings of `cluster` also end a route whose other end never begins the handshake.

use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use crate::cluster::nodes::Kind::{Leat, Reference};
use crate::cluster::sites::{Site, cluster};

/// Less than the time limit of a handshake.
const LIMIT: Duration = Duration::from_secs(5);

#[test]
fn a_silent_route_is_stale() {
    for kind in [Reference, Leat(1)] {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("it is bound").port();
        let block = cluster("compression: s2_fast, ping_interval: \"50ms\", ping_max: 1", &[port]);
        let site = Site::start(kind, &(block + "ping_max: 1000"));
        let dialled = listener.accept().expect("the server dials").0;
        for mut socket in [dialled, TcpStream::connect(("127.0.0.1", site.route)).expect("the port accepts")] {
            let mut said = String::new();
            socket.set_read_timeout(Some(LIMIT)).and_then(|()| socket.read_to_string(&mut said)).expect("it is closed");
            assert!(said.ends_with("-ERR 'Stale Connection'\r\n"), "{kind:?}: {said}");
        }
    }
}
