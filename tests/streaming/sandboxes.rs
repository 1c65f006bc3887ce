//! The server does its work where others lock their services in: with the calls, capabilities and limits of such a
//! place, and without flags for it.
//!
//! The lists name what a broker or its libraries might call and the place forbids.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::thread;

use leat::config::{IoMethod, Options, PortSpec};

use crate::harness::{require_right_to_mount, skip};
use crate::streaming::stan::{Stan, streaming, streaming_on_files};
use crate::support::sandbox::{ControlGroup, Sandbox};
use crate::support::seccomp::{self, Answer, IO_URING};
use crate::support::{Server, ServerBuilder, TIMEOUT, require, skip_on_peer};

/// What `SystemCallFilter=@system-service ~@privileged ~@resources` leaves out; nats-server's own unit has this line.
const REFUSED_BY_UNITS: &[libc::c_long] = &[
    libc::SYS_capset,
    libc::SYS_fchown,
    libc::SYS_fchownat,
    libc::SYS_ioprio_set,
    libc::SYS_mbind,
    libc::SYS_mincore,
    libc::SYS_move_pages,
    libc::SYS_perf_event_open,
    libc::SYS_pkey_alloc,
    libc::SYS_pkey_mprotect,
    libc::SYS_ptrace,
    libc::SYS_sched_setaffinity,
    libc::SYS_sched_setattr,
    libc::SYS_sched_setparam,
    libc::SYS_sched_setscheduler,
    libc::SYS_seccomp,
    libc::SYS_set_mempolicy,
    libc::SYS_setgroups,
    libc::SYS_setpriority,
    libc::SYS_setresuid,
    libc::SYS_setrlimit,
    libc::SYS_setuid,
];

/// What the default profiles of Docker and containerd refuse to processes without capabilities, beside io_uring.
const REFUSED_BY_CONTAINERS: &[libc::c_long] = &[
    libc::SYS_add_key,
    libc::SYS_bpf,
    libc::SYS_get_mempolicy,
    libc::SYS_kcmp,
    libc::SYS_keyctl,
    libc::SYS_mbind,
    libc::SYS_migrate_pages,
    libc::SYS_move_pages,
    libc::SYS_open_by_handle_at,
    libc::SYS_perf_event_open,
    libc::SYS_process_madvise,
    libc::SYS_request_key,
    libc::SYS_set_mempolicy,
    libc::SYS_setns,
    libc::SYS_unshare,
    libc::SYS_userfaultfd,
];

/// What systemd gives services that ask for nothing, and container engines pass on.
const LOCKED_MEMORY: u64 = 8 << 20;
/// The same of older versions.
const LOCKED_MEMORY_OLD: u64 = 64 << 10;

/// A hardened unit kills whoever makes a forbidden call.
#[test]
fn hardened_unit() {
    let sandbox = Sandbox {
        address_families: &[libc::AF_INET, libc::AF_INET6],
        is_unprivileged: true,
        locked_memory: Some(LOCKED_MEMORY),
        ..Sandbox::default()
    };
    let log = serves(streaming_on_files(2).within(sandbox.forbid(REFUSED_BY_UNITS, Answer::Kill)));
    assert!(log.is_none_or(|log| log.contains("a sandbox forbids sched_setaffinity and setpriority")));
}

fn container(locked_memory: u64) -> Sandbox {
    let sandbox = Sandbox { is_unprivileged: true, locked_memory: Some(locked_memory), ..Sandbox::default() };
    // The C library makes threads in another way then.
    let sandbox = sandbox.forbid(&[libc::SYS_clone3], Answer::Error(libc::ENOSYS));
    sandbox.forbid(IO_URING, Answer::Error(libc::EPERM)).forbid(REFUSED_BY_CONTAINERS, Answer::Error(libc::EPERM))
}

/// Sandboxes that know only a part of what Leat calls: it does without the rest, and says so once.
#[test]
fn calls_forbidden_one_by_one() {
    skip_on_peer("only Leat has such calls");
    let refused = Answer::Error(libc::EPERM);
    let cases: &[(&[libc::c_long], Answer)] = &[
        (&[libc::SYS_io_uring_register], refused),
        (&[libc::SYS_io_uring_enter], refused),
        (&[libc::SYS_io_uring_register], Answer::Kill),
        (&[libc::SYS_io_uring_enter], Answer::Kill),
        (&[libc::SYS_io_uring_setup, libc::SYS_epoll_pwait2], Answer::Kill),
        (&[libc::SYS_membarrier], Answer::Kill),
    ];
    for (calls, answer) in cases {
        let server = Server::builder().within(Sandbox::default().forbid(calls, *answer)).start();
        server.client().fence();
        server.await_stderr("epoll is used instead");
    }
}

/// Other processes may lock memory after Leat has looked for it.
#[test]
fn memory_gone_before_the_shards_start() {
    let start = || {
        let filter = seccomp::calls(&[(libc::SYS_io_uring_setup, Answer::Error(libc::ENOMEM))]);
        seccomp::install(&filter).expect("a thread can restrict itself");
        let (host, port) = ("127.0.0.1".to_owned(), PortSpec::Any);
        let options = Options { host, port, cores: vec![0, 0], io: Some(IoMethod::Uring), ..Options::default() };
        leat::server::Server::start(&options).map(drop).map_err(|error| error.to_string())
    };
    let error = thread::spawn(start).join().expect("an error is no panic").expect_err("there is no memory");
    assert!(error.contains("not enough locked memory for an io_uring: LimitMEMLOCK=infinity"), "{error}");
}

/// `docker run` without flags.
#[test]
fn plain_container() {
    serves(streaming_on_files(1).default_cores().within(container(LOCKED_MEMORY_OLD)));
}

/// A pod that meets the restricted policy of Kubernetes, with a read-only root and a volume for the store.
#[test]
fn restricted_pod() {
    let volume = tempfile::tempdir().expect("a temporary directory should be creatable");
    let root = volume.path().join("root");
    fs::create_dir(&root).expect("a directory should be creatable");
    fs::set_permissions(&root, fs::Permissions::from_mode(0o555)).expect("its owner can close a directory");
    let store = volume.path().join("store");
    let store = ["-st", "file", "-dir", store.to_str().expect("its name is text")];
    serves(streaming(1).args(&store).default_cores().working_dir(&root).within(container(LOCKED_MEMORY)));
}

/// `InaccessiblePaths=/sys`, or a root directory without it: nothing tells of the processors then.
#[test]
fn hidden_sys() {
    require_right_to_mount();
    let sandbox = Sandbox { hides_sys: true, ..Sandbox::default() };
    serves(streaming_on_files(1).within(sandbox));
}

/// `ulimit -f`: a store has files that are as large as they may be, or says why there can be none.
#[test]
fn small_files() {
    skip_on_peer("only Leat chooses how large its files are");
    let start = |bytes| streaming_on_files(1).within(Sandbox { file_size: Some(bytes), ..Sandbox::default() });
    let server = start(3_000_000).start();
    let mut stan = Stan::connect(&server, "c1");
    let message = "x".repeat(900_000);
    for _ in 0..10 {
        stan.publish("orders", &message);
    }
    let refused = start(1_000_000).start_in_vain();
    let reason = "files may have at most 1000000 bytes, 1048576 are needed for a log: LimitFSIZE=infinity in the systemd unit, \
                  or ulimit -f unlimited";
    assert!(refused.code == Some(1) && refused.stderr.contains(reason), "{}", refused.stderr);
}

/// All servers of a user share what may be locked. Those that come too late for it serve without.
#[test]
fn servers_of_one_user() {
    skip_on_peer("only Leat locks memory");
    require::io_uring();
    // Room for one server, and for nearly two.
    for kib in [768, 872] {
        let sandbox = Sandbox { is_unprivileged: true, locked_memory: Some(kib << 10), ..Sandbox::default() };
        let servers = [(); 4].map(|()| Server::builder().io_uring(true).within(sandbox.clone()).start());
        servers.iter().for_each(|server| drop(server.client().fence()));
        servers[3].await_stderr(&format!("{kib} KiB of locked memory are allowed for all processes of a user"));
    }
}

/// Half a processor gets one shard, and flags win over that.
#[test]
fn processor_quota() {
    skip_on_peer("only Leat has shards");
    let Some(group) = ControlGroup::with_quota(50_000) else {
        skip("needs a control group: run as root, with the cpu controller enabled in /sys/fs/cgroup");
    };
    let sandbox = Sandbox { group: Some(Arc::new(group)), ..Sandbox::default() };
    let server = Server::builder().default_cores().within(sandbox.clone()).start();
    server.await_stderr(" (1 shard for ");
    drop(server);
    let server = Server::builder().shards(2).within(sandbox).start();
    server.await_stderr(" (2 shards, as configured)");
}

/// Starts this server: clients get messages, one in the store is acknowledged, and a reload and the end go well.
/// Returns Leat's log.
fn serves(server: ServerBuilder) -> Option<String> {
    let mut server = server.start();
    let (mut subscriber, mut publisher) = (server.client(), server.client());
    subscriber.subscribe("greetings", "1");
    subscriber.fence();
    publisher.publish("greetings", "hello");
    assert_eq!(subscriber.next_msg().text(), "hello");
    let mut stan = Stan::connect(&server, "c1");
    stan.publish("orders", "one");
    if server.is_leat() {
        server.signal(libc::SIGHUP);
        server.await_stderr("Failed to reload server configuration");
    }
    server.signal(libc::SIGTERM);
    let status = server.wait_exit(TIMEOUT).expect("a drained server ends");
    assert!(status.success(), "{status}");
    server.is_leat().then(|| server.stderr())
}
