//! What the integration tests share: it starts the real binary on free ports in a directory of its own, talks to
//! it through plain blocking sockets, and stops it again.
//!
//! The tests judge two programs. By default they start Leat. With `LEAT_TEST_PEER=/path/to/nats-server` in the
//! environment they start that reference server instead, which is how expectations are verified before Leat has to meet
//! them. What only one of the two can be asked is guarded by [`Server::is_leat`] and [`skip_on_peer`]. The tests of the
//! streaming service take theirs, a nats-streaming-server, from `LEAT_TEST_STREAMING_PEER`.
//!
//! With `LEAT_TEST_IO=epoll` Leat is started without the system calls of io_uring, as in a container with the engine's
//! default profile.
//!
//! With `LEAT_TEST_REPLICAS=3` a server with JetStream is one of a cluster and its streams are [`replicated`]. Tests that
//! are about a cluster start a [`cluster::Cluster`].
//!
//! Nothing here waits for a fixed time: whatever takes time is awaited by condition with [`wait_until`] or by a read
//! with a deadline.

pub(crate) mod c_programs;
mod client;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod disk;
pub(crate) mod fake_clock;
mod http;
pub(crate) mod installs;
pub(crate) mod js_api;
pub(crate) mod jwt;
pub(crate) mod node_scripts;
pub(crate) mod ocsp;
pub(crate) mod python_scripts;
pub(crate) mod redirector;
pub(crate) mod replicated;
pub(crate) mod require;
pub(crate) mod sandbox;
pub(crate) mod scripts;
pub(crate) mod seccomp;
mod server;
pub(crate) mod small_disk;
pub(crate) mod tls;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

pub(crate) use client::{Client, Msg, TIMEOUT, show};
pub(crate) use http::{HttpReply, http_get, http_get_over};
pub(crate) use server::{Finished, Server, ServerBuilder, leat_command, run, run_with, run_within};

/// Polls `condition` until it yields a value. Panics with `what` when that has not happened after `limit`.
#[track_caller]
pub(crate) fn wait_for<T>(what: &str, limit: Duration, mut condition: impl FnMut() -> Option<T>) -> T {
    let begin = Instant::now();
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(begin.elapsed() < limit, "gave up after {limit:?} waiting until {what}");
        // A poll often costs a server a request, so a long wait polls less often.
        std::thread::sleep((begin.elapsed() / 8).clamp(Duration::from_millis(2), Duration::from_millis(25)));
    }
}

/// Polls until `condition` holds. Panics with `what` when it does not within `limit`.
#[track_caller]
pub(crate) fn wait_until(what: &str, limit: Duration, mut condition: impl FnMut() -> bool) {
    wait_for(what, limit, || condition().then_some(()));
}

/// A port of 127.0.0.1 that has to be known before its server starts. It stays bound, without listening, until the tests
/// end: so the kernel gives it to nobody else, also while that server is down.
pub(crate) fn free_port() -> u16 {
    let (socket, port) = reserve_port();
    std::mem::forget(socket);
    port
}

/// As [`free_port`], as long as the socket lives.
fn reserve_port() -> (socket2::Socket, u16) {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).expect("a socket");
    socket.bind(&std::net::SocketAddr::from(([127, 0, 0, 1], 0)).into()).expect("a free port");
    socket.set_reuse_address(true).expect("SO_REUSEADDR should be settable");
    let address = socket.local_addr().ok().and_then(|address| address.as_socket()).expect("it is bound");
    (socket, address.port())
}

/// Runs cases that mostly wait at the same time, each on a thread that is named after it.
pub(crate) fn side_by_side<C: std::fmt::Debug + Send, T: Send>(
    cases: impl IntoIterator<Item = C>,
    run: impl Fn(C) -> T + Sync,
) -> Vec<T> {
    std::thread::scope(|scope| {
        let start = |case| std::thread::Builder::new().name(format!("{case:?}")).spawn_scoped(scope, || run(case));
        let threads: Vec<_> = cases.into_iter().map(|case| start(case).expect("a thread should start")).collect();
        threads.into_iter().map(|thread| thread.join().expect("the case should pass")).collect()
    })
}

/// Whether `subject` matches `pattern`, written in the simplest way: the model that servers are compared with.
pub(crate) fn matches(pattern: &str, subject: &str) -> bool {
    let (mut pattern, mut subject) = (pattern.split('.'), subject.split('.'));
    loop {
        match (pattern.next(), subject.next()) {
            (None, None) => return true,
            (Some(">"), Some(_)) => return true,
            (Some(p), Some(s)) if p == "*" || p == s => {}
            _ => return false,
        }
    }
}

/// Whether the tests run against the reference server.
pub(crate) fn is_peer_tested() -> bool {
    server::peer_binary().is_some()
}

/// Skips a test that needs Leat if they do.
pub(crate) fn skip_on_peer(reason: &str) {
    if is_peer_tested() {
        crate::harness::skip(&format!("not for the reference server: {reason}"));
    }
}

/// Unpacks the archive of this name below `tests`.
pub(crate) fn unpack_store(name: &str, into: &Path) {
    let archive = format!("{}/tests/{name}.tar.xz", env!("CARGO_MANIFEST_DIR"));
    installs::output_of(require::program("python3").args(["-m", "tarfile", "-e", &archive]).arg(into)).expect(name);
}

/// Another process of the test that runs.
pub(crate) fn this_test() -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.args(std::env::args_os().skip(1));
    command
}

/// Writes one module per shard count, each running every listed test function with that count. Clients in other
/// languages get only one count, since those in Rust send the same requests to one shard and to several.
///
/// ```ignore
/// shard_suite!(one_shard = 1, three_shards = 3 => { delivers, keeps_order });
/// fn delivers(shards: usize) { … }
/// ```
macro_rules! shard_suite {
    (@module $module:ident $shards:literal { $($test:ident),* $(,)? }) => {
        mod $module {
            $(
                #[test]
                fn $test() {
                    super::$test($shards);
                }
            )*
        }
    };
    ($($module:ident = $shards:literal),+ => $tests:tt) => {
        $( crate::support::shard_suite!(@module $module $shards $tests); )+
    };
}
pub(crate) use shard_suite;
