//! Leat stands in for the official image of nats-server. No container engine is needed: servers are started through the
//! image's entry point, with the configuration, arguments, probes and signals of the official Helm chart (2.14) and of
//! our compose file. Only addresses and directories are others.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::config::Config;
use crate::support::{Server, ServerBuilder, TIMEOUT, free_port, skip_on_peer, wait_for, wait_until};

/// For elections on a busy machine.
const SETTLING: Duration = Duration::from_secs(60);

/// The executable under the name that the image gives it.
struct Image(TempDir);

impl Image {
    fn new() -> Self {
        let dir = TempDir::new().expect("a temporary directory");
        symlink(env!("CARGO_BIN_EXE_leat"), dir.path().join("nats-server")).expect("a link");
        Self(dir)
    }

    fn path(&self) -> &str {
        self.0.path().to_str().expect("temporary paths are text")
    }

    fn container(&self) -> ServerBuilder {
        let entry_point = packaged("nats-image/docker-entrypoint.sh");
        Server::builder().installed(&entry_point).env("PATH", self.path()).own_address().io_uring(false)
    }

    /// Runs a command in a container.
    fn exec(&self, command: &[&str]) {
        let status =
            Command::new(packaged("nats-image/docker-entrypoint.sh")).args(command).env("PATH", self.path()).status();
        assert!(status.expect("it should run").success(), "{command:?}");
    }
}

fn packaged(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tools/packaging").join(name)
}

fn await_probe(server: &Server, path: &str) {
    wait_until(&format!("{path} passes"), SETTLING, || server.get(path).status == 200);
}

/// Asks until there is an answer without an error.
fn ask(server: &Server, subject: &str, body: &str) -> Value {
    wait_for(&format!("{subject} is answered"), SETTLING, || {
        let (mut client, inbox) = (server.requester(), format!("inbox.{}", fastrand::u64(..)));
        client.subscribe(&inbox, "1");
        client.send(format!("PUB {subject} {inbox} {}\r\n{body}\r\n", body.len()));
        let answer: Value = serde_json::from_slice(&client.next_msg_within(Duration::from_secs(2))?.payload).ok()?;
        answer["error"].is_null().then_some(answer)
    })
}

fn create_replicated_stream(server: &Server) {
    ask(server, "$JS.API.STREAM.CREATE.S", r#"{"name":"S","num_replicas":3}"#);
}

/// Stores a message through one server, and returns the request that gets it.
fn publish(server: &Server) -> String {
    json!({"seq": ask(server, "S", "kept")["seq"]}).to_string()
}

fn expect_message(server: &Server, request: &str) {
    assert_eq!(ask(server, "$JS.API.STREAM.MSG.GET.S", request)["message"]["data"], "a2VwdA==");
}

/// Puts the file that the chart makes of `helm-values.yaml` into a pod's directory, as the kubelet does: through a link.
fn mount_config_map(pod: &Path, port: u16, routes: &[u16], max_payload: usize) {
    let routes: Vec<_> = routes.iter().map(|port| format!("nats://127.0.0.1:{port}")).collect();
    let config = json!({
        "cluster": {"name": "nats", "no_advertise": true, "host": "127.0.0.1", "port": port, "routes": routes},
        "host": "127.0.0.1",
        "http_port": -1,
        "jetstream": {"max_file_store": "<<10Gi>>", "max_memory_store": 0, "store_dir": pod.join("data")},
        "lame_duck_duration": "30s",
        "lame_duck_grace_period": "10s",
        "leat": {"log_format": "json"},
        "max_payload": max_payload,
        "pid_file": pod.join("nats.pid"),
        "port": -1,
        "server_name": "<<$SERVER_NAME>>",
    });
    let version = pod.join(format!("..{max_payload}"));
    fs::write(&version, format!("{config:#}").replace("\"<<", "").replace(">>\"", "")).expect("it can be written");
    symlink(&version, pod.join("next")).expect("a link");
    fs::rename(pod.join("next"), pod.join("nats.conf")).expect("it can be replaced");
}

#[test]
fn the_helm_chart_starts_reloads_and_replaces_pods() {
    skip_on_peer("the_helm_chart_starts_reloads_and_replaces_pods");
    let (image, ports) = (Image::new(), [free_port(), free_port(), free_port()]);
    let pods = [0, 1, 2].map(|n| image.0.path().join(format!("nats-{n}")));
    let start = |n: usize| {
        let config = pods[n].join("nats.conf");
        let args = ["--config", config.to_str().expect("text")];
        image.container().env("SERVER_NAME", &format!("nats-{n}")).args(&args).start()
    };
    for (pod, port) in pods.iter().zip(ports) {
        fs::create_dir_all(pod.join("data/lost+found")).expect("a new volume");
        mount_config_map(pod, port, &ports, 1 << 20);
    }
    let [startup, readiness, liveness] = ["/healthz", "/healthz?js-server-only=true", "/healthz?js-enabled-only=true"];

    // A pod that waits for the others is not killed.
    let mut servers = vec![start(0)];
    assert_eq!([startup, liveness].map(|probe| servers[0].get(probe).status), [503, 200]);
    servers.extend([start(1), start(2)]);
    for server in &servers {
        [startup, readiness, liveness].into_iter().for_each(|probe| await_probe(server, probe));
    }
    create_replicated_stream(&servers[0]);
    let before = publish(&servers[0]);

    // The reloader takes nothing but digits from the file.
    mount_config_map(&pods[1], ports[1], &ports, 2 << 20);
    assert_eq!(fs::read_to_string(pods[1].join("nats.pid")).expect("a pid file"), servers[1].pid().to_string());
    servers[1].signal(libc::SIGHUP);
    wait_until("the change is in force", TIMEOUT, || servers[1].get_json("/varz")["max_payload"] == 2 << 20);

    // The kubelet runs preStop, and sends SIGTERM as soon as that has returned. Clients get their grace period.
    let mut client = servers[0].connect().login(&json!({"verbose": false, "protocol": 0}));
    image.exec(&["nats-server", &format!("-sl=ldm={}", pods[0].join("nats.pid").display())]);
    servers[0].signal(libc::SIGTERM);
    wait_until("the pod is not ready", TIMEOUT, || servers[0].get(readiness).status != 200);
    client.expect_nothing();
    let during = publish(&servers[1]);
    drop(client);
    assert!(servers[0].wait_exit(TIMEOUT).is_some_and(|status| status.success()));
    assert!(servers[0].stderr().contains("Entering lame duck mode"));

    servers[0] = start(0);
    await_probe(&servers[0], startup);
    servers[1].kill();
    [before, during].iter().for_each(|request| expect_message(&servers[0], request));
}

#[test]
fn the_compose_file_serves_a_replicated_stream() {
    skip_on_peer("the_compose_file_serves_a_replicated_stream");
    let (image, ports) = (Image::new(), [free_port(), free_port(), free_port()]);
    let mut file = fs::read_to_string(packaged("compose.yaml")).expect("it is there");
    for (n, port) in (1..).zip(ports) {
        file = file.replace(&format!("//n{n}:6222"), &format!("//127.0.0.1:{port}"));
    }
    let (_, probe) = file.split_once("http://127.0.0.1:8222").expect("a health check");
    let probe = probe.split('"').next().expect("its path");
    let commands = file.split("command: >-").skip(1).filter_map(|rest| rest.split("ports:").next());
    let up = || -> Vec<Server> {
        let start = |(command, port): (&str, u16)| {
            let command = command.replace("0.0.0.0:6222", &format!("127.0.0.1:{port}"));
            let command = command.replace(" 4222", " -1").replace(" 8222", " -1");
            let volume = format!("{}/{port}", image.path());
            let args: Vec<_> =
                command.split_whitespace().map(|word| if word == "/data" { &volume } else { word }).collect();
            image.container().args(&["--addr", "127.0.0.1"]).args(&args).start()
        };
        let servers: Vec<_> = commands.clone().zip(ports).map(start).collect();
        servers.iter().for_each(|server| await_probe(server, probe));
        servers
    };
    let mut servers = up();
    create_replicated_stream(&servers[0]);
    let request = publish(&servers[1]);
    servers.iter().for_each(|server| server.signal(libc::SIGTERM));
    for server in &mut servers {
        assert!(server.wait_exit(Duration::from_secs(30)).is_some_and(|status| status.success()));
    }
    expect_message(&up()[2], &request);
}

/// As in the compose files that go round: one server has the image's own configuration, and others name it as a route.
#[test]
fn servers_join_one_with_the_default_configuration() {
    skip_on_peer("servers_join_one_with_the_default_configuration");
    let (image, port) = (Image::new(), free_port());
    let text = fs::read_to_string(packaged("nats-image/nats-server.conf")).expect("it is there");
    let start = |port: u16, more: &[&str]| {
        let config = Config::new(&text.replace("port: 6222", &format!("listen: \"127.0.0.1:{port}\"")));
        image
            .container()
            .args(&["--config", config.path(), "-a", "127.0.0.1", "-p", "-1", "-m", "-1"])
            .args(more)
            .start()
    };
    let seed = start(port, &[]);
    let _other = start(free_port(), &[&format!("--routes=nats-route://ruser:T0pS3cr3t@127.0.0.1:{port}")]);
    wait_until("they are one cluster", TIMEOUT, || seed.get_json("/varz")["remotes"] == 1);
    assert_eq!(seed.get_json("/varz")["cluster"]["name"], "my_cluster");
}
