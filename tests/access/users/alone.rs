//! Logins that keep a processor busy with hashes. Those have a low priority, and would starve beside other tests.

use super::log_in;
use crate::support::config::Config;
use crate::support::{Client, TIMEOUT, shard_suite, skip_on_peer, wait_until};

shard_suite!(one_shard = 1, three_shards = 3 => { a_login_takes_no_longer_than_it_may });

/// The time for a login counts until its turn has come; what has begun is finished.
fn a_login_takes_no_longer_than_it_may(shards: usize) {
    let slow = bcrypt::hash("slow", 13).expect("a hash");
    let config = Config::new(&format!("authorization {{ user: a, password: \"{slow}\", timeout: 0.5 }}"));
    let server = config.server().shards(shards).start();
    let connect = "CONNECT {\"user\":\"a\",\"pass\":\"slow\",\"verbose\":false}\r\nPING\r\n";
    let mut client = server.connect();
    client.send(connect);
    client.expect("PONG\r\n");
    // The reference begins all at the same time.
    if server.is_leat() {
        let mut clients: Vec<Client> = (0..16).map(|_| server.connect()).collect();
        clients.iter_mut().for_each(|client| client.send(connect));
        let heard = clients.iter_mut().map(|client| client.read_up_to(6));
        let (admitted, late): (Vec<_>, Vec<_>) = heard.partition(|heard| heard == b"PONG\r\n");
        assert!(late.iter().all(|heard| heard == b"-ERR 'Authentication Timeout'\r\n"), "{late:?}");
        assert!(!admitted.is_empty() && !late.is_empty(), "{} of 16 were admitted", admitted.len());
    }
}

/// Hashes for clients that may have left come after those for clients that wait.
#[test]
fn clients_that_have_left_delay_nobody() {
    // The reference computes all at the same time.
    skip_on_peer("clients_that_have_left_delay_nobody");
    const LEFT: usize = 40;
    let slow = bcrypt::hash("slow", 11).expect("a hash");
    let config =
        Config::new(&format!("authorization {{ timeout: 60, users: [ {{ user: slow, password: \"{slow}\" }} ] }}"));
    let server = config.server().shards(1).start();
    for _ in 0..LEFT {
        server.connect().send("CONNECT {\"user\":\"slow\",\"pass\":\"wrong\"}\r\n");
    }
    log_in(&server, "slow", "slow").fence();
    let judged = server.stderr().matches("authentication error").count();
    assert!(judged < LEFT / 2, "{judged} of {LEFT} came first");
    // What they have sent before they left counts all the same.
    wait_until("all are judged", 4 * TIMEOUT, || server.stderr().matches("authentication error").count() == LEFT);
}

/// A storm of hashed logins does not keep the conversations of others waiting.
#[test]
fn a_storm_of_logins_stalls_nobody() {
    let slow = bcrypt::hash("slow", 9).expect("a hash");
    let config = Config::new(&format!(
        "authorization {{ timeout: 60, users: [ {{ user: slow, password: \"{slow}\" }}
            {{ user: fast, password: fast }} ] }}"
    ));
    let server = config.server().shards(1).start();
    let mut talking = log_in(&server, "fast", "fast");
    let mut storm: Vec<Client> = (0..200).map(|_| server.connect()).collect();
    for client in &mut storm {
        client.send("CONNECT {\"user\":\"slow\",\"pass\":\"slow\",\"verbose\":false}\r\nPING\r\n");
    }
    // Two hundred hashes take seconds. Fifty round trips are over long before, unless they have to wait for hashes.
    for _ in 0..50 {
        talking.fence();
    }
    let last = storm.last().expect("a client of the storm").socket();
    last.set_nonblocking(true).expect("non-blocking mode");
    let nothing_yet = last.peek(&mut [0; 1]).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock);
    last.set_nonblocking(false).expect("blocking mode");
    assert!(nothing_yet, "the storm was over before the conversation");
    for client in &mut storm {
        client.expect("PONG\r\n");
    }
}
