//! The system account and the pages about other servers and accounts. What is expected of Leat is either compared with
//! what the reference says in its place, or expected of the reference too.

mod documents;
mod fairness;
mod one_server;
mod rights;
mod several;
mod tools;

use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::{Value, json};

use crate::cluster::nodes::{Kind, Node};
use crate::support::config::Config;
use crate::support::{Client, Msg, Server, TIMEOUT, wait_until};

const KINDS: [Kind; 3] = [Kind::Reference, Kind::Leat(1), Kind::Leat(2)];

const ACCOUNTS: &str = r#"
    system_account: SYS
    server_tags: [blue, "az:1"]
    accounts {
      SYS { users: [{user: sys, password: x}], exports: [{service: "$SYS.DEBUG.SUBSCRIBERS"}] }
      A {
        users: [
          {user: a, password: x}
          {user: bound, password: x, permissions: {publish: ["$SYS.>"], subscribe: {deny: "no q"}, allow_responses: true}}
        ]
        imports: [{service: {account: SYS, subject: "$SYS.DEBUG.SUBSCRIBERS"}}]
        jetstream: enabled
      }
      B {
        users: [{user: b, password: x}]
        exports: [{service: help, response: stream}, {stream: "news.>", accounts: [FEW]}]
        mappings: {old: new}
      }
      FEW {
        users: [{user: few, password: x}]
        imports: [{stream: {account: B, subject: "news.>"}, prefix: b}]
        limits {max_connections: 2, max_leafnodes: 1}
      }
    }
"#;

/// A server with [`ACCOUNTS`].
struct Site {
    server: Server,
    config: Config,
    id: String,
}

impl Site {
    fn start(kind: Kind, name: &str, more: &str) -> Self {
        Self::with(kind, &format!("server_name: {name}\n{ACCOUNTS}\n{more}"))
    }

    fn with(kind: Kind, text: &str) -> Self {
        let config = Config::new(text);
        let store = config.dir.path().display().to_string();
        config.rewrite(&text.replace("STORE", &store));
        let server = Node::builder(kind).args(&["-c", config.path()]).start();
        server.await_stderr("Server is ready");
        let id = server.get_json("/varz")["server_id"].as_str().expect("an id").to_owned();
        Self { server, config, id }
    }

    /// Where it listens for `route`, `gateways` or `leafnode` connections.
    fn address(&self, kind: &str) -> String {
        let before = format!("Listening for {kind} connections on ");
        self.server.await_stderr(&before);
        let log = self.server.stderr();
        log.split(&before).nth(1).and_then(|rest| rest.lines().next()).expect("an address").to_owned()
    }

    fn user(&self, name: &str) -> Client {
        self.server.connect().login(&login(name))
    }

    fn subject(&self, service: &str) -> String {
        format!("$SYS.REQ.SERVER.{}.{service}", self.id)
    }

    fn await_active(&self, count: usize) {
        let mut sys = self.user("sys");
        wait_until(&format!("{count} servers are active"), TIMEOUT, || {
            ask(&mut sys, &self.subject("STATSZ"), "")["statsz"]["active_servers"] == count
        });
    }
}

/// The block of a server of cluster `C`.
fn cluster_block(to: Option<&Site>) -> String {
    let route = to.map(|to| format!("\"nats://{}\"", to.address("route"))).unwrap_or_default();
    format!("cluster {{name: C, listen: \"127.0.0.1:-1\", routes: [{route}]}}\n")
}

const HUB_BLOCK: &str = "leafnodes {listen: \"127.0.0.1:-1\"}\n";

/// The block of a leafnode that joins the accounts of these users.
fn leaf_block(hub: &Site, users: &[&str]) -> String {
    let address = hub.address("leafnode");
    let remote = |user: &&str| format!("{{url: \"nats://{user}:x@{address}\", account: {}}}", user.to_uppercase());
    format!("leafnodes {{remotes: [{}]}}\n", users.iter().map(remote).collect::<Vec<_>>().join(","))
}

/// The block of a server of this cluster, which may know one of cluster `FAR`.
fn gateway_block(name: &str, far: Option<&Site>) -> String {
    let far = far.map(|far| format!("{{name: FAR, url: \"nats://{}\"}}", far.address("gateways"))).unwrap_or_default();
    format!("gateway {{name: {name}, listen: \"127.0.0.1:-1\", gateways: [{far}]}}\n")
}

/// Servers `n0`, `n1` … that have all heard of each other.
fn mesh<const N: usize>(kinds: [Kind; N], more: &str) -> [Site; N] {
    let mut sites = Vec::new();
    for (number, kind) in kinds.into_iter().enumerate() {
        sites.push(Site::start(kind, &format!("n{number}"), &(cluster_block(sites.first()) + more)));
    }
    sites.iter().for_each(|site| site.await_active(N));
    sites.try_into().ok().expect("one of each kind")
}

fn login(user: &str) -> Value {
    json!({"verbose": false, "headers": true, "no_responders": true, "user": user, "pass": "x", "name": "n", "lang": "raw"})
}

/// Sends a request, for at most so many answers.
fn request(client: &mut Client, subject: &str, body: &str, answers: usize) {
    static LAST: AtomicU64 = AtomicU64::new(100);
    let (sid, size) = (LAST.fetch_add(1, Ordering::Relaxed), body.len());
    client.send(format!("SUB in.{sid} {sid}\r\nUNSUB {sid} {answers}\r\nPUB {subject} in.{sid} {size}\r\n{body}\r\n"));
}

fn ask(client: &mut Client, subject: &str, body: &str) -> Value {
    request(client, subject, body, 1);
    document(&client.next_msg())
}

fn document(message: &Msg) -> Value {
    serde_json::from_slice(&message.payload).unwrap_or_else(|error| panic!("{error}: {message:?}"))
}

/// The next event of which something is true.
fn event(client: &mut Client, is_it: impl Fn(&Value) -> bool) -> Value {
    crate::support::wait_for("the event comes", TIMEOUT, || Some(document(&client.next_msg())).filter(&is_it))
}

/// A user of the system account that subscribes to a subject.
fn listener(site: &Site, subject: &str) -> Client {
    let mut client = site.user("sys");
    client.subscribe(subject, "1");
    client
}
