//! Servers find each other through one address that passes each connection on to any of them, as a service does.

use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use crate::cluster::nodes::Kind::Leat;
use crate::cluster::sites::{Site, cluster};
use crate::support::free_port;

/// Passes its first connection on to the port `first`, and all others to `later`. Gives its own port.
fn balancer(first: u16, later: u16) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port should be free");
    let port = listener.local_addr().expect("it is bound").port();
    thread::spawn(move || {
        for (number, near) in listener.incoming().map_while(Result::ok).enumerate() {
            let far = TcpStream::connect(("127.0.0.1", if number == 0 { first } else { later }));
            let (near, far) = (Arc::new(near), Arc::new(far.expect("the server listens")));
            for (from, to) in [(near.clone(), far.clone()), (far, near)] {
                thread::spawn(move || (io::copy(&mut &*from, &mut &*to), to.shutdown(Shutdown::Both)));
            }
        }
    });
    port
}

#[test]
fn an_address_that_has_led_to_the_server_itself_is_dialled_again() {
    let (other, route) = (Site::start(Leat(1), &cluster("", &[])), free_port());
    let last = Site::start_at(Leat(1), route, &cluster("", &[balancer(route, other.route)]));
    last.talks_to(&other);
}
