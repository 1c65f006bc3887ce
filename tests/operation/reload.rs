//! The configuration is read again while clients are connected. What they see of it is what nats-server shows them for
//! the same files; lines of the log are those of nats-server where the test does not say otherwise.

use super::reload_access::accounts;
use std::io::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

use serde_json::{Value, json};

use crate::support::config::{Config, reload};
use crate::support::js_api::{JsApi, error_of};
use crate::support::{Client, Server, TIMEOUT, shard_suite, skip_on_peer, wait_until};

shard_suite!(one_shard = 1, three_shards = 3 => {
    live_keys_are_applied,
    a_change_that_needs_a_restart_refuses_all,
    a_wrong_file_changes_nothing,
    flags_keep_their_precedence,
    fewer_connections_are_allowed,
    limits_hold_from_the_next_command_on,
    nothing_is_lost_when_a_password_changes,
    fifty_reloads_under_load,
    logins_under_way_are_judged_anew,
});

pub(crate) fn options(user: &str, pass: &str) -> Value {
    json!({"user": user, "pass": pass, "verbose": false, "pedantic": false, "headers": true})
}

pub(crate) fn log_in(server: &Server, user: &str, pass: &str) -> Client {
    server.connect().login(&options(user, pass))
}

pub(crate) fn expect_refused(server: &Server, user: &str, pass: &str) {
    let mut client = server.connect();
    client.send(format!("CONNECT {}\r\n", options(user, pass)));
    client.expect_then_close("-ERR 'Authorization Violation'\r\n");
}

pub(crate) fn log_in_on(server: &Server, shard: usize, user: &str, pass: &str) -> Client {
    server.connect_on(shard).login(&options(user, pass))
}

fn live_keys_are_applied(shards: usize) {
    let config = Config::new("debug: false\n");
    let server = config.server().shards(shards).monitor().start();
    let mut client = server.client();
    let files = tempfile::tempdir().expect("a directory");
    let in_dir = |name: &str| files.path().join(name).display().to_string();
    let said = config.reload(
        &server,
        &format!(
            "server_tags: [A, \" b \", a]\nserver_metadata {{ k: v }}\ndebug: true\nmax_payload: 2KB\nmax_control_line: 512\nping_interval: \"50s\"\nping_max: 7\n\
             write_deadline: \"3s\"\nno_fast_producer_stall: true\nmax_connections: 100\nmax_traced_msg_len: 3\n\
             trace: true\nlogtime_utc: true\nclient_advertise: \"192.0.2.1:99\"\npid_file: \"{}\"\nlogtime: false\n",
            in_dir("pid")
        ),
    );
    for line in [
        "Reloaded: debug = true",
        "Reloaded: trace = true",
        "Reloaded: logtime = false",
        "Reloaded: logtime_utc = true",
        "Reloaded: max_payload = 2048",
        "Reloaded: max_control_line = 512",
        "Reloaded: max_connections = 100",
        "Reloaded: ping_interval = 50s",
        "Reloaded: ping_max = 7",
        "Reloaded: write_deadline = 3s",
        "Reloaded: fast producers will not be stalled",
        "Reloaded: max_traced_msg_len = 3",
        "Reload: client_advertise = 192.0.2.1:99",
        &format!("Reloaded: pid_file = {}", in_dir("pid")),
        "Reloaded server configuration (sha256:",
    ] {
        assert!(said.contains(line), "{line} is missing: {said}");
    }
    client.expect_nothing();
    let info = server.connect().info().clone();
    assert_eq!((&info["max_payload"], &info["host"], &info["port"]), (&json!(2048), &json!("192.0.2.1"), &json!(99)));
    let varz = server.get_json("/varz");
    assert_eq!((&varz["ping_max"], &varz["max_payload"]), (&json!(7), &json!(2048)));
    assert_eq!((&varz["tags"], &varz["metadata"]), (&json!(["a", "b"]), &json!({"k": "v"})));
    assert!(said.contains(varz["config_digest"].as_str().expect("a digest")), "{varz}");
    assert_ne!(varz["config_load_time"], varz["start"]);
    wait_until("the pid file is there", TIMEOUT, || std::fs::read_to_string(in_dir("pid")).is_ok());
    // The log has changed as well: no time, and payloads are traced up to three bytes.
    client.publish("traced", "abcdef");
    client.fence();
    server.await_stderr("[\"abc...\"]");
    let line = format!("[{}] [DBG] ", server.pid());
    wait_until("there are debug lines without time", TIMEOUT, || server.stderr().contains(&line));

    let said = config.reload(&server, "debug: false\n");
    assert!(said.contains("Reloaded: debug = false") && said.contains("Reloaded: max_payload = 1048576"), "{said}");
    assert!(said.contains("fast producers will be stalled") && said.contains("ping_interval = 2m0s"), "{said}");
    let quiet = server.stderr().len();
    client.publish("traced", "ghijkl");
    client.fence();
    server.client().fence();
    let said = server.stderr().split_off(quiet);
    assert!(!said.contains("[TRC]") && !said.contains("[DBG]"), "{said}");
}

fn a_change_that_needs_a_restart_refuses_all(shards: usize) {
    let config = Config::new("max_payload: 1000\nmax_pending: 1000000\n");
    let server = config.server().shards(shards).start();
    for (text, refusal) in [
        ("server_name: other", "ServerName: old=, new=other"),
        ("max_pending: 2000000", "MaxPending: old=1000000, new=2000000"),
        ("max_subscriptions: 5", "MaxSubs: old=0, new=5"),
        ("max_closed_clients: 5", "MaxClosedClients: old=10000, new=5"),
        ("lame_duck_duration: \"40s\"", "LameDuckDuration: old=2m0s, new=40s"),
        ("lame_duck_grace_period: \"2s\"", "LameDuckGracePeriod: old=10s, new=2s"),
        ("no_header_support: true", "NoHeaderSupport: old=false, new=true"),
        ("no_sublist_cache: true", "NoSublistCache: old=false, new=true"),
        ("http_port: 1", "HTTPPort: old=0, new=1"),
        ("logfile_size_limit: 1000", "LogSizeLimit: old=0, new=1000"),
        ("logfile_max_num: 3", "LogMaxFiles: old=0, new=3"),
        ("system_account: X\naccounts { X {} }", "SystemAccount: old=, new=X"),
        ("no_system_account: true", "NoSystemAccount: old=false, new=true"),
        ("authorization { users: [ {user: a, password: b} ] }\nno_auth_user: a", "NoAuthUser: old=, new=a"),
    ] {
        let base = if text.starts_with("max_pending") { "" } else { "max_pending: 1000000\n" };
        let said = config.reload(&server, &format!("max_payload: 10\n{base}{text}\n"));
        let expected = format!("Failed to reload server configuration: config reload not supported for {refusal}\n");
        assert!(said.contains(&expected), "{expected}{said}");
        assert!(!said.contains("Reloaded"), "{said}");
    }
    assert_eq!(server.connect().info()["max_payload"], 1000);
    server.client().fence();
}

fn a_wrong_file_changes_nothing(shards: usize) {
    let config = Config::new("authorization { users: [ {user: a, password: x} ] }\n");
    let server = config.server().shards(shards).start();
    let mut client = log_in(&server, "a", "x");
    for (text, reason) in [
        ("authorization {", ""),
        ("debug: true\n}\n}\n", ""),
        ("foo: 1\nbar: 2\n", "unknown field \"foo\""),
        ("max_payload: 100MB\n", "max_payload (104857600) cannot be higher than max_pending (67108864)"),
        (
            "lame_duck_grace_period: \"500s\"",
            "lame duck grace period (8m20s) should be strictly lower than lame duck duration (2m0s)",
        ),
    ] {
        let said = config.reload(&server, text);
        assert!(said.contains("[ERR] Failed to reload server configuration: "), "{said}");
        assert!(said.contains(reason) && !said.contains("Reloaded"), "{said}");
    }
    client.expect_nothing();
    log_in(&server, "a", "x").fence();
    let said = config.reload(&server, "authorization { users: [ {user: a, password: x} ] }\nmax_payload: 5\n");
    assert!(said.contains("Reloaded: max_payload = 5"), "{said}");
    client.expect_nothing();
}

fn flags_keep_their_precedence(shards: usize) {
    let config = Config::new("listen: \"192.0.2.1:1\"\ndebug: true\n");
    // The reference forgets a name that was given as a flag, and refuses to have another one.
    let server = config.server().shards(shards).arg("-D=false").leat_arg("--name=flag").start();
    let name = if server.is_leat() { "server_name: file\n" } else { "" };
    let said = config.reload(&server, &format!("listen: \"192.0.2.2:2\"\n{name}debug: true\nping_max: 9\n"));
    assert!(said.contains("Reloaded: ping_max = 9") && !said.contains("debug ="), "{said}");
    if server.is_leat() {
        assert_eq!(server.connect().info()["server_name"], "flag");
    }
    assert!(!server.stderr().contains("[DBG]"));
}

fn fewer_connections_are_allowed(shards: usize) {
    let config = Config::new("max_connections: 50\n");
    let server = config.server().shards(shards).monitor().start();
    let mut clients: Vec<Client> = (0..20).map(|_| server.client()).collect();
    let said = config.reload(&server, "max_connections: 8\n");
    assert!(said.contains("Closed 12 connections to fall within max_connections"), "{said}");
    assert!(said.contains("Reloaded: max_connections = 8"), "{said}");
    let mut open = 0;
    for client in &mut clients {
        client.send_if_open(b"PING\r\n");
        match client.read_up_to(6) {
            reply if reply == b"PONG\r\n" => open += 1,
            mut reply => {
                reply.extend(client.read_to_end());
                assert_eq!(
                    crate::support::show(&reply),
                    crate::support::show(b"-ERR 'maximum connections exceeded'\r\n")
                );
            }
        }
    }
    assert_eq!(open, 8);
    server.connect().expect_then_close("-ERR 'maximum connections exceeded'\r\n");
    config.reload(&server, "max_connections: 9\n");
    server.client().fence();
}

fn limits_hold_from_the_next_command_on(shards: usize) {
    let config = Config::new("max_payload: 100\nmax_control_line: 1000\n");
    let server = config.server().shards(shards).start();
    let (mut payload, mut line) = (server.client(), server.client());
    config.reload(&server, "max_payload: 10\nmax_control_line: 20\n");
    payload.send("PUB foo 11\r\n");
    payload.expect_then_close("-ERR 'Maximum Payload Violation'\r\n");
    line.send("PUB foo.bar.foo.bar.foo.bar.foo.bar 1\r\n");
    line.expect_then_close("-ERR 'maximum control line exceeded'\r\n");
    config.reload(&server, "max_payload: 100\nmax_control_line: 1000\n");
    let mut client = server.client();
    client.send("SUB foo.bar.foo.bar.foo.bar.foo.bar 1\r\nPUB foo.bar.foo.bar.foo.bar.foo.bar 11\r\n01234567890\r\n");
    client.expect("MSG foo.bar.foo.bar.foo.bar.foo.bar 1 11\r\n01234567890\r\n");
}

/// Numbered messages go from a publisher to subscribers on all shards while `disturb` runs. All of them arrive once, in
/// order.
fn pump_through(server: &Server, disturb: impl FnOnce()) {
    const BATCH: usize = 50;
    let mut subscribers: Vec<Client> = (0..server.shards()).map(|n| log_in_on(server, n, "sub", "x")).collect();
    for subscriber in &mut subscribers {
        subscriber.subscribe("numbers.*", "1");
    }
    let publisher = log_in(server, "pub", "x");
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let pump = scope.spawn(|| {
            let mut publisher = publisher;
            let mut next = 0_usize;
            while !stop.load(Ordering::Relaxed) {
                let mut text = Vec::new();
                for number in next..next + BATCH {
                    let digits = number.to_string();
                    write!(text, "PUB numbers.{} {}\r\n{digits}\r\n", number % 7, digits.len()).expect("a Vec");
                }
                next += BATCH;
                publisher.send(text);
                // A round trip for each batch bounds what is under way.
                assert_eq!(publisher.fence(), b"", "the publisher hears nothing else");
            }
            next
        });
        let readers: Vec<_> = subscribers
            .iter_mut()
            .map(|subscriber| {
                scope.spawn(|| {
                    let mut expected = 0_usize;
                    loop {
                        let msg = subscriber.next_msg();
                        if msg.text() == "end" {
                            return expected;
                        }
                        assert_eq!(msg.text(), expected.to_string());
                        expected += 1;
                    }
                })
            })
            .collect();
        disturb();
        stop.store(true, Ordering::Relaxed);
        let sent = pump.join().expect("the publisher is well");
        let mut last = log_in(server, "pub", "x");
        last.publish("numbers.0", "end");
        last.fence();
        for reader in readers {
            assert_eq!(reader.join().expect("the subscriber is well"), sent);
        }
        assert!(sent > 0);
    });
}

fn pumping(other: &str, more: &str) -> String {
    format!(
        "authorization {{ users: [ {{user: pub, password: x, permissions: {{ publish: \"numbers.*\" }} }}
            {{user: sub, password: x, permissions: {{ subscribe: [\"numbers.*\" {more}] }} }}\n{other} ] }}\n"
    )
}

fn nothing_is_lost_when_a_password_changes(shards: usize) {
    let config = Config::new(&pumping("{user: other, password: p0}", ""));
    let server = config.server().shards(shards).monitor().start();
    pump_through(&server, || {
        for n in 0..5 {
            let mut other = log_in(&server, "other", &format!("p{n}"));
            config.reload(&server, &pumping(&format!("{{user: other, password: p{}}}", n + 1), ""));
            other.expect_then_close("-ERR 'Authorization Violation'\r\n");
        }
    });
}

fn fifty_reloads_under_load(shards: usize) {
    let config = Config::new(&pumping("", ""));
    let server = config.server().shards(shards).monitor().start();
    pump_through(&server, || {
        for n in 0..50 {
            let more = if n % 2 == 0 { ", other" } else { "" };
            let account = accounts(&[(&format!("A{}", n % 4), &["a"])]);
            let said = config.reload(&server, &format!("{}{account}ping_max: {}\n", pumping("", more), n + 3));
            assert!(said.contains(&format!("Reloaded: ping_max = {}", n + 3)), "{said}");
            log_in(&server, "a", "x").fence();
        }
    });
}

/// Hashes are computed while their users go, change and stay.
fn logins_under_way_are_judged_anew(shards: usize) {
    let [old, new] = ["old", "new"].map(|password| bcrypt::hash(password, 8).expect("a hash"));
    let users = |stays: &str, goes: &str| {
        format!("authorization {{ timeout: 60, users: [ {{user: stays, password: \"{stays}\"}}\n{goes} ] }}\n")
    };
    let goes = format!("{{user: goes, password: \"{old}\"}}");
    let config = Config::new(&users(&old, &goes));
    let server = config.server().shards(shards).start();
    let mut storm: Vec<(&str, Client)> = Vec::new();
    for _ in 0..30 {
        for user in ["goes", "stays"] {
            let mut client = server.connect();
            client.send(format!("CONNECT {}\r\nPING\r\n", options(user, "old")));
            storm.push((user, client));
        }
    }
    config.reload(&server, &users(&old, ""));
    config.reload(&server, &users(&old, ""));
    for (user, client) in &mut storm {
        match *user {
            "stays" => client.expect("PONG\r\n"),
            // Either never let in, or let in and then sent away.
            _ => {
                let text = client.read_to_end();
                let known: [&[u8]; 3] = [b"-ERR 'Authorization Violation'\r\n", b"PONG\r\n", b""];
                assert!(known.contains(&&*text), "{}", crate::support::show(&text));
            }
        }
    }
    // Those who come with a password that does not hold any more by the time it is judged are not let in.
    let mut late: Vec<Client> = (0..20).map(|_| server.connect()).collect();
    for client in &mut late {
        client.send(format!("CONNECT {}\r\nPING\r\n", options("stays", "old")));
    }
    config.reload(&server, &users(&new, ""));
    for client in &mut late {
        let text = String::from_utf8(client.read_to_end()).expect("text");
        assert!(text.ends_with("-ERR 'Authorization Violation'\r\n"), "{text}");
    }
    for (user, client) in &mut storm {
        if *user == "stays" {
            client.expect_then_close("-ERR 'Authorization Violation'\r\n");
        }
    }
    log_in(&server, "stays", "new").fence();
}

/// Without a file there is nothing to read again.
/// Shards take a configuration one after the other. The first that has it lets a client in, whose request goes to others.
#[test]
fn a_new_account_creates_streams_while_its_reload_is_under_way() {
    skip_on_peer("it has no shards");
    let text = |last: usize| {
        let account = |nth| format!("A{nth} {{ jetstream: enabled, users: [{{user: u{nth}, password: p}}] }}\n");
        format!("jetstream {{ store_dir: jetstream }}\naccounts {{\n{}}}", String::from_iter((0..=last).map(account)))
    };
    let config = Config::new(&text(0));
    let server = config.server().shards(8).start();
    let create_at_once = |user: &str, stream: usize| {
        let (connect, request) = (options(user, "p"), json!({"name": format!("S{stream}"), "storage": "memory"}));
        let create =
            format!("PUB $JS.API.STREAM.CREATE.S{stream} r{stream} {}\r\n{request}", request.to_string().len());
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let mut client = server.connect();
            client.send(format!("CONNECT {connect}\r\nSUB r{stream} 1\r\n{create}\r\n"));
            let answer = String::from_utf8(client.read_up_to(1)).expect("text");
            if !answer.starts_with("-ERR 'Authorization Violation'") {
                return assert!(answer.contains(r#""did_create":true"#), "{answer:?}");
            }
            assert!(Instant::now() < deadline, "{user} is not let in");
        }
    };
    for round in 1..=20 {
        config.rewrite(&text(round));
        server.signal(libc::SIGHUP);
        thread::scope(|scope| {
            for stream in 0..4 {
                scope.spawn(move || create_at_once(&format!("u{round}"), stream));
            }
        });
    }
}

/// The catalog and the home of a stream are on different shards, of which one may have the new configuration first.
#[test]
fn deletions_count_whole_or_not_at_all_while_jetstream_is_switched() {
    const NOT_ENABLED: u64 = 10039;
    skip_on_peer("it has no shards");
    let text = |switch: &str| {
        let account = format!("A {{ jetstream: {switch}, users: [{{user: a, password: p}}] }}");
        format!("jetstream {{ store_dir: jetstream }}\naccounts {{ {account} }}")
    };
    let config = Config::new(&text("enabled"));
    let server = config.server().shards(8).start();
    let mut api = JsApi::new(log_in(&server, "a", "p"));
    for round in 0..6 {
        let streams = Vec::from_iter((0..100).map(|nth| format!("S{round}_{nth}")));
        streams.iter().for_each(|stream| drop(api.create_stream(stream, &json!({"storage": "memory"}))));
        if round % 2 == 0 {
            config.reload(&server, &text("disabled"));
        }
        let codes = thread::scope(|scope| {
            scope.spawn(|| config.reload(&server, &text(if round % 2 == 0 { "enabled" } else { "disabled" })));
            Vec::from_iter(
                streams.iter().map(|it| error_of(&api.request(&format!("STREAM.DELETE.{it}"), &Value::Null))),
            )
        });
        config.reload(&server, &text("enabled"));
        for (stream, code) in streams.iter().zip(codes) {
            let is_there = error_of(&api.request(&format!("STREAM.INFO.{stream}"), &Value::Null)) == 0;
            assert_eq!(code, if is_there { NOT_ENABLED } else { 0 }, "{stream}");
        }
    }
}

#[test]
fn without_a_file_nothing_is_reloaded() {
    let server = Server::start(1);
    let said = reload(&server);
    let expected =
        "Failed to reload server configuration: can only reload config when a file is provided using -c or --config";
    assert!(said.contains(expected), "{said}");
    server.client().fence();
}

/// The log moves to another file, and a file that cannot be opened refuses the reload. (The reference goes on without
/// a log.)
#[test]
fn the_log_moves() {
    skip_on_peer("the_log_moves");
    let config = Config::new("debug: false\n");
    let files = tempfile::tempdir().expect("a directory");
    let in_dir = |name: &str| files.path().join(name).display().to_string();
    let server = config.server().start();
    let said = config.reload(&server, "log_file: \"/nonexistent/log\"\nping_max: 5\n");
    assert!(said.contains("Failed to reload server configuration: error opening file"), "{said}");
    assert!(!said.contains("Reloaded"), "{said}");
    config.rewrite(&format!("log_file: \"{}\"\nping_max: 6\nserver_tags: [a]\n", in_dir("log")));
    server.signal(libc::SIGHUP);
    let log = || std::fs::read_to_string(in_dir("log")).unwrap_or_default();
    wait_until("the new log says that the reload is over", TIMEOUT, || log().contains("Reloaded server configuration"));
    assert!(log().contains("Reloaded: ping_max = 6") && log().contains("Reloaded: tags"), "{}", log());
    let before = server.stderr();
    config.rewrite("ping_max: 7\n");
    server.signal(libc::SIGHUP);
    wait_until("standard error is written again", TIMEOUT, || server.stderr().contains("Reloaded: ping_max = 7"));
    assert!(server.stderr().len() > before.len());
    server.client().fence();
}

/// `--signal reload` has a running server read its file again.
#[test]
fn the_signal_flag_reloads() {
    let config = Config::new("ping_max: 4\n");
    let server = config.server().start();
    config.rewrite("ping_max: 5\n");
    let finished = crate::support::run(&["-sl", &format!("reload={}", server.pid())]);
    assert_eq!(finished.code, Some(0), "{}", finished.stderr);
    server.await_stderr("Reloaded: ping_max = 5");
    server.await_stderr("Reloaded server configuration (sha256:");
}

/// The ports file moves to another directory, and goes when none is wanted any more. The harness gives its own
/// directory as a flag, which would win over the file, so this server is started without it.
#[test]
fn the_ports_file_moves() {
    skip_on_peer("the_ports_file_moves");
    struct Ended(std::process::Child);
    impl Drop for Ended {
        fn drop(&mut self) {
            // It may have ended already, which is as good.
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }
    let [first, second] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let text = |dir: &std::path::Path| {
        format!("listen: \"127.0.0.1:-1\"\nleat {{ ring_depth: 64 }}\nports_file_dir: \"{}\"\n", dir.display())
    };
    let config = Config::new(&text(first.path()));
    let server = std::process::Command::new(env!("CARGO_BIN_EXE_leat"))
        .args(["-c", config.path()])
        .stderr(std::process::Stdio::null())
        .spawn()
        .expect("the server starts");
    let server = Ended(server);
    let name = format!("nats-server_{}.ports", server.0.id());
    let reload = |text: &str| {
        config.rewrite(text);
        let pid = libc::pid_t::try_from(server.0.id()).expect("a process id");
        // SAFETY: kill has no memory effects; the process is our child and not yet reaped.
        assert_eq!(unsafe { libc::kill(pid, libc::SIGHUP) }, 0);
    };
    let is_in = |dir: &tempfile::TempDir| dir.path().join(&name).exists();
    wait_until("the ports file is there", TIMEOUT, || is_in(&first));
    let before = std::fs::read(first.path().join(&name)).expect("the ports file");
    reload(&text(second.path()));
    wait_until("it has moved", TIMEOUT, || is_in(&second) && !is_in(&first));
    assert_eq!(std::fs::read(second.path().join(&name)).expect("the ports file"), before);
    reload("listen: \"127.0.0.1:-1\"\nleat { ring_depth: 64 }\n");
    wait_until("it has gone", TIMEOUT, || !is_in(&second));
}
