//! NATS Streaming serves the clients of other servers: of one whose client it is (`-ns`), and of those that its server is
//! linked to. The clients are those for Node and for C.

use std::io::Write;
use std::net::TcpListener;
use std::process::Command;

use crate::cluster::nodes::{Kind, Node};
use crate::support::c_programs::c_script;
use crate::support::config::{self, Config};
use crate::support::jwt::Credentials;
use crate::support::node_scripts::node_script;
use crate::support::python_scripts::python_streaming_script;
use crate::support::scripts::{run_case, run_case_with};
use crate::support::tls::Authority;
use crate::support::{Server, ServerBuilder, TIMEOUT, free_port, side_by_side, wait_until};

/// The service, with its store in its own directory, for the clients of these servers.
fn service(shards: usize, urls: &str) -> ServerBuilder {
    Node::builder(Kind::Leat(shards)).args(&["-ns", urls])
}

/// A server with this configuration, whose port is kept for it while it is down.
fn server(kind: Kind, config: &Config) -> Server {
    Node::builder(kind).args(&["-c", config.path(), "-p", &free_port().to_string()]).start()
}

fn reference(text: &str) -> (Server, Config) {
    let config = Config::new(&format!("debug: false\n{text}\n"));
    (server(Kind::Reference, &config), config)
}

pub(crate) fn in_node(case: &str, urls: &str, service: &Server) -> Command {
    let mut command = node_script("streaming.mjs", case, urls);
    command.arg(service.monitor_url()).arg(r#"["orders.0", "orders.1", "orders.2", "orders.3"]"#);
    command
}

/// The case of a client, `node`, `python` or `c`, that asks for one failover and checks its durables and groups.
pub(crate) fn takeover(client: &str, urls: &str) -> Command {
    match client {
        "node" => node_script("streaming.mjs", "takeover", urls),
        "python" => python_streaming_script("takeover", urls),
        _ => c_script("streaming", "takeover", urls),
    }
}

/// Waits until a request to the service, an invalid one, finds it from there.
pub(crate) fn await_service(at: &Server) {
    let mut client = at.requester();
    client.subscribe("_INBOX.ready", "1");
    wait_until("the service answers", TIMEOUT, || {
        client.send("PUB _STAN.discover.test-cluster _INBOX.ready 0\r\n\r\n");
        client.next_msg_within(TIMEOUT / 30).is_some_and(|answer| answer.headers.is_none())
    });
}

pub(crate) fn assert_refused(settings: ServerBuilder, cause: &str) {
    let ended = settings.start_in_vain();
    assert!(ended.code == Some(1) && ended.stderr.contains(cause), "{cause}: {}", ended.stderr);
    assert!(!ended.stderr.contains("s3cr3t"), "{}", ended.stderr);
}

#[test]
fn clients_of_another_server_are_served() {
    let cases = [
        ("node", "healthy_id_is_refused", Kind::Reference, 2),
        ("node", "publish_many", Kind::Reference, 2),
        ("node", "durable_of_a_killed_process", Kind::Reference, 1),
        ("c", "durable", Kind::Reference, 1),
        ("c", "queue", Kind::Leat(2), 2),
    ];
    side_by_side(cases, |(client, case, kind, shards)| {
        let mut outer = Node::builder(kind).start();
        // It would not start if it listened there.
        let service = service(shards, &outer.url()).args(&["-p", &outer.addr().port().to_string()]).start();
        let url = outer.url();
        let mut script = if client == "c" { c_script("streaming", case, &url) } else { in_node(case, &url, &service) };
        run_case(&mut script, &mut outer);
    });
}

#[test]
fn nothing_acknowledged_is_lost_when_either_server_ends() {
    let cases = [("service", libc::SIGKILL, 2), ("service", libc::SIGTERM, 1), ("outer", libc::SIGKILL, 2)];
    side_by_side(cases, |(which, signal, shards)| {
        let (mut outer, _config) = reference("");
        let mut service = service(shards, &outer.url()).args(&["-m", &free_port().to_string()]).start();
        run_case_with(&mut in_node("outage", &outer.url(), &service), |_| {
            let ending = if which == "service" { &mut service } else { &mut outer };
            ending.signal(signal);
            let status = ending.wait_exit(TIMEOUT).expect("it ends");
            assert_eq!(status.success(), signal == libc::SIGTERM);
            ending.restart_same_port();
        });
    });
}

#[test]
fn the_client_for_c_survives_a_kill_of_both_servers() {
    let (mut outer, _config) = reference("");
    let mut service = service(2, &outer.url()).args(&["-m", &free_port().to_string()]).start();
    run_case_with(&mut c_script("streaming", "restart", &outer.url()), |request| {
        [&mut outer, &mut service].into_iter().for_each(if request == "kill" {
            Server::kill
        } else {
            Server::restart_same_port
        });
    });
}

/// Many times `max_pending` is due at once. The connection stays, and nothing has to be sent again.
#[test]
fn a_replay_waits_for_the_connection() {
    let (mut outer, _config) = reference("max_pending: 1GB");
    let service = service(1, &outer.url()).option("max_pending", "4MB").start();
    run_case(&mut in_node("large_replay", &outer.url(), &service), &mut outer);
    assert!(!service.stderr().contains("disconnected"));
}

#[test]
fn the_service_goes_on_at_a_server_that_it_was_told_of() {
    let route = format!("127.0.0.1:{}", free_port());
    let (mut first, _config) = reference(&format!("cluster {{ name: C, listen: {route:?} }}"));
    let service = service(1, &format!("nats://127.0.0.1:{}, {}", free_port(), first.addr()));
    let service = service.option("ping_interval", "300ms").start();
    let (second, _config) =
        reference(&format!("cluster {{ name: C, listen: \"127.0.0.1:-1\", routes: [\"nats://{route}\"] }}"));
    await_service(&second);
    first.kill();
    service.await_stderr(&format!("reconnected to NATS Server at \"{}\"", second.addr()));
    await_service(&second);
    second.signal(libc::SIGSTOP);
    wait_until("the silence is noticed", TIMEOUT, || service.get("/healthz").status != 200);
    second.signal(libc::SIGCONT);
    wait_until("the service is back", TIMEOUT, || service.get("/healthz").status == 200);
    await_service(&second);
}

#[test]
fn a_second_service_of_the_same_name_is_refused() {
    let (outer, _config) = reference("");
    let _first = service(1, &outer.url()).start();
    assert_refused(service(1, &outer.url()), "discovered another streaming server with cluster ID \"test-cluster\"");
    service(1, &outer.url()).args(&["-cid", "another"]).start();
    await_service(&outer);
}

#[test]
fn partitions_beside_one_server_may_not_share_a_channel() {
    let (outer, _config) = reference("");
    let configs = ["orders.*", "audit.>", "*.new"].map(|channel| {
        Config::new(&format!("streaming {{ partitioning: true, store_limits {{ channels {{ {channel:?}: {{}} }} }} }}"))
    });
    let partition = |at: usize| service(2, &outer.url()).args(&["-c", configs[at].path()]);
    let (orders, _audit) = (partition(0).start(), partition(1).start());
    assert_refused(partition(2), "channel \"*.new\" causes conflict with channels on another server");
    run_case_with(&mut in_node("durable_queue", &outer.url(), &orders), |_| ());
}

/// Starts the service with each URL, settings of its block and flags. It is ready, or refused with that cause.
fn try_logins(cases: &[(&str, &str, &[&str], Option<&str>)]) {
    side_by_side(cases.iter().enumerate(), |(number, (url, settings, flags, refusal))| {
        let config = Config::new(&format!("streaming {{\ncid: c{number}, store: MEMORY\n{settings}\n}}"));
        let settings = service(1, url).args(&["-c", config.path()]).args(flags);
        let Some(cause) = refusal else {
            let service = settings.start();
            service.await_stderr("Streaming Server is ready");
            return assert!(!service.stderr().contains("s3cr3t") && !service.get("/varz").body.contains("s3cr3t"));
        };
        assert_refused(settings, cause);
    });
}

#[test]
fn the_service_logs_in() {
    let ((users, seed), credentials) = (config::users(), Credentials::new());
    let (by_users, by_operator) = (server(Kind::Reference, &users), server(Kind::Leat(1), &credentials.config));
    let (by_token, _config) = reference("authorization { token: s3cr3t }");
    let (seed, files) = (Config::new(&format!("\u{feff}{seed}\r\n")), credentials.files());
    let (url, violation) = (&by_users.url(), Some("Authorization Violation"));
    try_logins(&[
        (url, "user: plain, password: secret", &[], None),
        (url, "", &["--user", "plain", "--pass", "secret"], None),
        (&url.replace("//", "//plain:secret@"), "user: other", &[], None),
        (&url.replace("//", "//plain:s3cr3t@"), "", &[], violation),
        (url, "user: limited, password: x", &[], Some("Permissions Violation")),
        (url, &format!("nkey_seed_file: {:?}", seed.path()), &[], None),
        (url, "nkey_seed_file: missing", &[], Some("\"missing\": No such file")),
        (&by_token.url(), "token: s3cr3t", &[], None),
        (&by_token.url().replace("//", "//s3cr3t@"), "", &[], None),
        (&by_operator.url(), &format!("credentials: {:?}", files[0]), &[], None),
        (&by_operator.url(), &format!("credentials: {:?}", files[3]), &[], violation),
    ]);
}

#[test]
fn the_service_uses_tls() {
    let authority = Authority::new();
    let [ca, cert, key] = ["ca.pem", "client.pem", "client-key.pem"].map(|name| authority.file(name));
    let config = authority.config(&format!("ca_file: {ca:?}, verify: true, timeout: 15"), "");
    let (outer, (clear, _config)) = (Node::builder(Kind::Reference).args(&["-c", &config]).start(), reference(""));
    let all = ["-tls_client_cacert", &ca, "-tls_client_cert", &cert, "-tls_client_key", &key];
    let (url, not_available) = (&outer.url(), Some("secure connection not available"));
    try_logins(&[
        (url, "", &all, None),
        (url, "tls { server_name: localhost }", &all, None),
        (url, "tls { server_name: other }", &all, Some("not valid for other")),
        (url, "", &all[..2], Some("no servers available")),
        (url, "", &all[2..], Some("unknown authority")),
        (url, "tls { skip_verify: true }", &all[2..], None),
        (url, "", &all[..4], Some("only one of client_cert and client_key")),
        (&clear.url(), "", &["-secure"], not_available),
        (&clear.url().replace("nats:", "tls:"), "", &[], not_available),
    ]);
}

#[test]
fn a_start_without_a_server_says_why() {
    let nobody = format!("nats://127.0.0.1:{}", free_port());
    assert_refused(service(1, &nobody), "STREAM: Failed to start: nats: no servers available for connection");
    assert_refused(service(1, &nobody).arg("-js"), "nats_server cannot be used with JetStream");
    assert_refused(service(1, &nobody.replace("nats:", "ws:")), "begins with nats:// or tls://");
    for greeting in ["HTTP/1.1 400 Bad Request\r\n", "INFO {}\r\nMSG a 1 99999999999\r\n"] {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("it is bound").to_string();
        let _held_open = std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().expect("the service connects");
            socket.write_all(greeting.as_bytes()).map(|()| socket)
        });
        assert_refused(service(1, &address), "not the protocol of a NATS server");
    }
}

/// The refusal of an empty request is longer than this server allows.
#[test]
fn what_the_server_would_not_take_is_not_sent() {
    let (outer, _config) = reference("max_payload: 8");
    let service = service(1, &outer.url()).start();
    let mut client = outer.client();
    client.send("PUB _STAN.discover.test-cluster _INBOX.mine 0\r\n\r\n");
    service.await_stderr("to \"_INBOX.mine\": exceeds max_payload");
    assert_eq!(outer.get_json("/connz?state=closed")["num_connections"], 0);
}

/// Acknowledgements and answers to heartbeats have to find their way, too.
#[test]
fn one_server_serves_the_clients_of_those_that_it_is_linked_to() {
    let route = ["cluster { name: C, listen: AT }", "cluster { name: C, listen: ANY, routes: [URL] }"];
    let gateway =
        ["gateway { name: A, listen: AT }", "gateway { name: B, listen: ANY, gateways: [{name: A, url: URL}] }"];
    let leafnode = ["leafnodes { listen: AT }", "leafnodes { remotes: [{ url: URL }] }"];
    let cases =
        [(route, Kind::Reference), (route, Kind::Leat(2)), (gateway, Kind::Reference), (leafnode, Kind::Reference)];
    side_by_side(cases, |(blocks, kind)| {
        let at = format!("127.0.0.1:{}", free_port());
        let [first, second] = blocks.map(|block| {
            let block = block.replace("AT", &format!("{at:?}")).replace("ANY", "\"127.0.0.1:-1\"");
            Config::new(&block.replace("URL", &format!("\"nats://{at}\"")))
        });
        let mut other = server(kind, &first);
        let service = Node::builder(Kind::Leat(2)).args(&["--streaming", "-c", second.path()]).start();
        await_service(&other);
        if blocks == gateway {
            // It ends with replays, whose requests are often ahead of the interest in their inboxes.
            return run_case_with(&mut in_node("outage", &other.url(), &service), |_| ());
        }
        run_case(&mut c_script("streaming", "durable", &other.url()), &mut other);
        run_case(&mut c_script("streaming", "connect", &other.url()), &mut other);
    });
}

/// Its client goes on acknowledging to the subject that it was told when the service had no other servers.
#[test]
fn a_subscription_outlasts_the_move_of_its_clients_to_another_server() {
    let (config, port) = (Config::new("streaming {}"), free_port().to_string());
    let settings = ["-c", config.path(), "-p", &port, "-m", &free_port().to_string()];
    let (mut service, mut outer) = (Node::builder(Kind::Leat(2)).args(&settings).start(), None);
    run_case_with(&mut in_node("outage", &service.url(), &service), |_| {
        service.kill();
        let url = outer.insert(Node::builder(Kind::Reference).args(&["-p", &port]).start()).url();
        config.rewrite(&format!("streaming {{ nats_server_url: {url:?} }}"));
        service.restart_same_port();
    });
}
