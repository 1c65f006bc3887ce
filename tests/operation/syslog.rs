//! The log reaches a syslog daemon over each transport, and a daemon that is away or stuck harms no client. The daemons are
//! sockets of the tests.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;

use serde_json::Value;
use socket2::{SockAddr, Socket, Type};

use crate::support::config::Config;
use crate::support::{Server, TIMEOUT, skip_on_peer, wait_until};

/// A daemon at a path or a free port, and its URL.
fn daemon(kind: Type, path: Option<&Path>) -> (Socket, String) {
    let address =
        path.map_or_else(|| Ok(SocketAddr::from(([127, 0, 0, 1], 0)).into()), SockAddr::unix).expect("a short path");
    let socket = Socket::new(address.domain(), kind, None).expect("a socket");
    socket.bind(&address).and_then(|()| socket.set_read_timeout(Some(TIMEOUT))).expect("the address is free");
    if kind == Type::STREAM {
        socket.listen(8).expect("it is bound");
    }
    let url = match socket.local_addr().expect("it is bound").as_socket() {
        Some(address) => format!("{}://{address}", if kind == Type::STREAM { "tcp" } else { "udp" }),
        None => format!("unix://{}", path.expect("it has no port").display()),
    };
    (socket, url)
}

/// The next record that contains a text.
fn record(from: &mut impl BufRead, text: &str) -> String {
    from.lines()
        .map(|line| line.expect("a record should come"))
        .find(|line| line.contains(text))
        .expect("it stays open")
}

#[test]
fn records_have_priority_time_and_tag() {
    let dir = tempfile::tempdir().expect("a folder");
    for (kind, path) in [(Type::DGRAM, None), (Type::STREAM, None), (Type::STREAM, Some(dir.path().join("log")))] {
        let (socket, url) = daemon(kind, path.as_deref());
        let server = Server::builder().args(&["-r", &url, "-D"]).token("secret").start();
        let socket = if kind == Type::STREAM { socket.accept().expect("the server connects").0 } else { socket };
        socket.set_read_timeout(Some(TIMEOUT)).expect("it is open");
        let records = &mut BufReader::new(socket);
        let ready = record(records, "Server is ready");
        let end =
            format!(" {}[{}]: Server is ready", if server.is_leat() { "leat" } else { "nats-server" }, server.pid());
        let origin = ready.strip_prefix("<5>").and_then(|rest| rest.strip_suffix(&end)).expect(&ready);
        let is_well_formed = match path {
            Some(_) => origin.len() == "Jan  2 15:04:05".len(),
            None => origin.split_once(' ').is_some_and(|(time, _)| time.parse::<jiff::Timestamp>().is_ok()),
        };
        assert!(is_well_formed, "{ready}");
        let mut stranger = server.connect();
        stranger.send("CONNECT {}\r\n");
        assert!(record(records, "Client connection created").starts_with("<7>"));
        assert!(record(records, "authentication error").starts_with("<3>"));
        assert_eq!(server.stderr(), "");
    }
}

#[test]
fn a_reload_moves_the_log() {
    skip_on_peer("a malformed URL ends the reference");
    let config = Config::new("remote_syslog: nonsense");
    let server = config.server().start();
    server.await_stderr("Unable to log to syslog at nonsense: expected udp://");
    server.await_stderr("[INF] Server is ready");

    let (socket, url) = daemon(Type::DGRAM, None);
    config.rewrite(&format!("remote_syslog: {url:?}, trace: true, leat {{ log_format: json }}"));
    server.signal(libc::SIGHUP);
    let records = &mut BufReader::with_capacity(1 << 16, socket);
    let reloaded = record(records, "Reloaded: remote_syslog = udp://");
    let object: Value = serde_json::from_str(reloaded.split_once("]: ").expect("a header").1).expect("JSON");
    assert_eq!(object["level"], "info");
    let mut client = server.client();
    client.publish("long", "x".repeat(100_000));
    assert!(record(records, "xxxx").len() > 60_000);

    assert!(config.reload(&server, "remote_syslog: \"\"").contains("Reloaded server configuration"));
}

#[test]
fn a_daemon_may_be_late_and_get_stuck() {
    skip_on_peer("the reference needs its daemon");
    let dir = tempfile::tempdir().expect("a folder");
    let path = dir.path().join("log");
    let server = Server::builder().args(&["-V", "-r", &format!("unix://{}", path.display())]).start();
    server.await_stderr("[INF] Server is ready");
    let (socket, _) = daemon(Type::DGRAM, Some(&path));
    socket.set_nonblocking(true).expect("it is open");
    let mut client = server.client();
    wait_until("a record comes", TIMEOUT, || {
        client.expect_nothing();
        BufReader::new(&socket).fill_buf().is_ok()
    });
    // If each of these waited for the daemon, they would take an hour.
    (0..2000).for_each(|_| client.expect_nothing());
    server.await_stderr("timed out; logging here meanwhile");
}
