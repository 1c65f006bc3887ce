//! A JetStream cluster of real processes with nats-server's configuration, and the faults that a test can give it.
//!
//! Servers are numbered from 0 and named `n0`, `n1` and so on. Clients without credentials are in the account `A`; the
//! user `SYS` has the password `x`.

use std::ops::Index;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::config::Config;
use super::js_api::error_of;
use super::{Client, Msg, Server, ServerBuilder, free_port, wait_for, wait_until};

/// How long an election may take. The reference needs up to 20 seconds.
pub(crate) const ELECTION: Duration = Duration::from_secs(45);

/// How long [`Caller::insist`] waits for an answer before it asks again.
pub(crate) const ATTEMPT: Duration = Duration::from_secs(2);

const ACCOUNTS: &str = "accounts {
  A { jetstream: enabled, users: [{user: A, password: x}] }
  SYS { users: [{user: SYS, password: x}] }
}
system_account: SYS
no_auth_user: A";

/// The configuration of one server, in parts that a test may change before it starts.
pub(crate) struct Settings {
    pub(crate) builder: ServerBuilder,
    /// Keys outside of any block; at first the accounts.
    pub(crate) top: String,
    /// More keys of the block `jetstream`; none for a server without JetStream.
    pub(crate) jetstream: Option<String>,
    /// More keys of the block `cluster`; none for a server that is in no cluster.
    pub(crate) cluster: Option<String>,
    pub(crate) cluster_name: &'static str,
    /// The keys of the block `gateway`, if the server has one.
    pub(crate) gateway: Option<String>,
    /// Where the server listens for routes.
    pub(crate) route_port: u16,
    /// At first the URLs of all servers, its own too.
    pub(crate) routes: Vec<String>,
}

struct Member {
    settings: Settings,
    config: Config,
    server: Option<Server>,
    /// Started, and neither killed nor paused since.
    is_up: bool,
}

/// The copy of a store.
pub(crate) struct Snapshot(tempfile::TempDir);

impl Snapshot {
    pub(crate) fn of(store: &Path) -> Self {
        let copy = tempfile::tempdir().expect("a temporary folder should be there");
        copy_contents(store, copy.path());
        Self(copy)
    }

    /// In place of what is there.
    pub(crate) fn restore(&self, store: &Path) {
        std::fs::remove_dir_all(store).expect("the store should be removable");
        copy_contents(self.0.path(), store);
    }
}

pub(crate) fn copy_contents(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-aT").args([from, to]).status().expect("cp should start").success());
}

/// `cluster[number]` is a server that has been started.
pub(crate) struct Cluster {
    members: Vec<Member>,
}

impl Cluster {
    /// Starts a server for each count of shards, and waits until they have a meta leader.
    pub(crate) fn start(shards: &[usize]) -> Self {
        Self::start_with(shards, |_, _| {})
    }

    /// The same after `change` has seen the settings of each server.
    pub(crate) fn start_with(shards: &[usize], change: impl Fn(usize, &mut Settings)) -> Self {
        let mut cluster = Self::stopped(shards);
        for number in 0..shards.len() {
            change(number, cluster.settings(number));
            cluster.restart(number);
        }
        cluster.await_healthy();
        cluster
    }

    /// A cluster of which no server has been started.
    pub(crate) fn stopped(shards: &[usize]) -> Self {
        let ports: Vec<u16> = shards.iter().map(|_| free_port()).collect();
        let member = |(&shards, &route_port)| Member {
            settings: Settings {
                builder: Server::builder().shards(shards).monitor(),
                top: ACCOUNTS.to_owned(),
                jetstream: Some(String::new()),
                cluster: Some(String::new()),
                cluster_name: "C",
                gateway: None,
                route_port,
                routes: ports.iter().map(|port| format!("nats://127.0.0.1:{port}")).collect(),
            },
            config: Config::new(""),
            server: None,
            is_up: false,
        };
        Self { members: shards.iter().zip(&ports).map(member).collect() }
    }

    /// What the server is given at its next start or reload; `builder` counts at its first start only.
    pub(crate) fn settings(&mut self, number: usize) -> &mut Settings {
        &mut self.members[number].settings
    }

    /// The servers that run and are not paused.
    pub(crate) fn up(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|&number| self.members[number].is_up).collect()
    }

    /// Those of them that are not this one.
    pub(crate) fn others(&self, number: usize) -> Vec<usize> {
        self.up().into_iter().filter(|&other| other != number).collect()
    }

    /// Starts a server, after killing it if it runs. It keeps its store and its ports.
    pub(crate) fn restart(&mut self, number: usize) {
        let member = &mut self.members[number];
        member.config.rewrite(&member.settings.text(number));
        match &mut member.server {
            Some(server) => server.restart_same_port(),
            None => member.server = Some(member.settings.builder.clone().args(&["-c", member.config.path()]).start()),
        }
        member.is_up = true;
    }

    /// The same with another number of shards.
    pub(crate) fn restart_with_shards(&mut self, number: usize, shards: usize) {
        self.take_down(number).next_shards(shards);
        self.restart(number);
    }

    /// Has a server read its settings again, and returns what it says of that.
    pub(crate) fn reload(&self, number: usize) -> String {
        let member = &self.members[number];
        member.config.reload(&self[number], &member.settings.text(number))
    }

    /// Ends a server with SIGKILL.
    pub(crate) fn kill(&mut self, number: usize) {
        self.take_down(number).kill();
    }

    /// Sends a signal at which a server ends, and waits for that.
    pub(crate) fn stop(&mut self, number: usize, signal: i32) {
        let server = self.take_down(number);
        server.signal(signal);
        server.wait_exit(ELECTION).expect("the server should end");
    }

    /// Kills a server and removes its store.
    pub(crate) fn wipe(&mut self, number: usize) {
        self.kill(number);
        std::fs::remove_dir_all(self[number].dir().join("store")).expect("the store should be removable");
    }

    /// Kills a server and copies its store.
    pub(crate) fn snapshot(&mut self, number: usize) -> Snapshot {
        self.kill(number);
        Snapshot::of(&self[number].dir().join("store"))
    }

    /// Kills a server and gives it that store.
    pub(crate) fn restore(&mut self, number: usize, snapshot: &Snapshot) {
        self.kill(number);
        snapshot.restore(&self[number].dir().join("store"));
    }

    /// Freezes a server with SIGSTOP: its connections stay open and say nothing.
    pub(crate) fn pause(&mut self, number: usize) {
        self.take_down(number).signal(libc::SIGSTOP);
    }

    /// Lets a paused server go on.
    pub(crate) fn resume(&mut self, number: usize) {
        self[number].signal(libc::SIGCONT);
        self.members[number].is_up = true;
    }

    fn take_down(&mut self, number: usize) -> &mut Server {
        self.members[number].is_up = false;
        self.members[number].server.as_mut().expect("the server has been started")
    }

    /// A client of this server in the account `A`.
    pub(crate) fn caller(&self, number: usize) -> Caller {
        Caller::new(self[number].requester())
    }

    /// A client of this server in the system account.
    pub(crate) fn system_caller(&self, number: usize) -> Caller {
        let options = json!({"verbose": false, "headers": true, "no_responders": true, "user": "SYS", "pass": "x"});
        Caller::new(self[number].connect().login(&options))
    }

    /// The client URLs of all servers, with commas between them.
    pub(crate) fn urls(&self) -> String {
        let servers = self.members.iter().filter_map(|member| member.server.as_ref());
        servers.map(Server::url).collect::<Vec<_>>().join(",")
    }

    /// Waits until all servers that are up and have JetStream name the same one of them as meta leader.
    pub(crate) fn await_meta_leader(&self) -> usize {
        wait_for("the servers agree on a meta leader", ELECTION, || {
            let with_jetstream = self.up().into_iter().filter(|&at| self.members[at].settings.jetstream.is_some());
            let mut named = with_jetstream.map(|at| number_of(&self[at].get_json("/jsz")["meta_cluster"]["leader"]));
            let leader = named.next()??;
            (self.members[leader].is_up && named.all(|other| other == Some(leader))).then_some(leader)
        })
    }

    /// Waits until `/healthz` of all servers that are up says that they and their replicas are current.
    pub(crate) fn await_healthy(&self) {
        self.await_meta_leader();
        for number in self.up() {
            await_health(&self[number]);
        }
    }

    /// Waits until a server that is up leads this stream of the account `A`.
    pub(crate) fn await_leader(&self, stream: &str) -> usize {
        self.await_cluster_info(stream, "has a leader", |_| true)
    }

    /// The same, until it also takes all other replicas that are up for current.
    pub(crate) fn await_current(&self, stream: &str) -> usize {
        self.await_cluster_info(stream, "has current replicas", |cluster| {
            cluster["replicas"].as_array().into_iter().flatten().all(|replica| {
                let is_up = number_of(&replica["name"]).is_some_and(|number| self.members[number].is_up);
                !is_up || (replica["current"] == true && replica["lag"].as_u64().unwrap_or(0) == 0)
            })
        })
    }

    fn await_cluster_info(&self, stream: &str, what: &str, holds: impl Fn(&Value) -> bool) -> usize {
        let mut caller = self.caller(self.up()[0]);
        wait_for(&format!("the stream {stream} {what}"), ELECTION, || {
            let info = caller.attempt(&format!("$JS.API.STREAM.INFO.{stream}"), &[], "", ATTEMPT / 4)?;
            let leader = number_of(&info["cluster"]["leader"])?;
            (self.members[leader].is_up && holds(&info["cluster"])).then_some(leader)
        })
    }

    /// Has the leaders of a stream step down until this server leads it.
    pub(crate) fn make_leader(&self, stream: &str, number: usize) {
        let mut caller = self.caller(number);
        let (subject, body) = (format!("$JS.API.STREAM.LEADER.STEPDOWN.{stream}"), preferring(number).to_string());
        wait_until(&format!("n{number} leads the stream {stream}"), ELECTION, || {
            let leads = self.await_current(stream) == number;
            if !leads {
                caller.attempt(&subject, &[], &body, ATTEMPT);
            }
            leads
        });
    }
}

impl Index<usize> for Cluster {
    type Output = Server;

    fn index(&self, number: usize) -> &Server {
        self.members[number].server.as_ref().expect("the server has been started")
    }
}

impl Settings {
    fn text(&self, number: usize) -> String {
        let Self { top, cluster_name, route_port, routes, .. } = self;
        let mut text = format!("server_name: n{number}\n{top}\n");
        if let Some(keys) = &self.jetstream {
            text += &format!("jetstream {{\nstore_dir: store\n{keys}\n}}\n");
        }
        if let Some(keys) = &self.cluster {
            text += &format!(
                "cluster {{\nname: {cluster_name}\nlisten: \"127.0.0.1:{route_port}\"\nroutes: {routes:?}\n{keys}\n}}\n"
            );
        }
        if let Some(keys) = &self.gateway {
            text += &format!("gateway {{\n{keys}\n}}\n");
        }
        text
    }
}

/// The number of the server with this name.
pub(crate) fn number_of(name: &Value) -> Option<usize> {
    name.as_str()?.strip_prefix('n')?.parse().ok()
}

/// The body of a request to step down in favour of this server.
pub(crate) fn preferring(number: usize) -> Value {
    json!({"placement": {"preferred": format!("n{number}")}})
}

/// Waits until `/healthz` answers 200, and shows what it says if it never does.
pub(super) fn await_health(server: &Server) {
    let deadline = Instant::now() + ELECTION;
    wait_until("the server is healthy", 2 * ELECTION, || {
        let health = server.get("/healthz");
        assert!(health.status == 200 || Instant::now() < deadline, "the server stays unhealthy: {}", health.body);
        health.status == 200
    });
}

/// A client that can live with requests that nobody answers, or that are answered late.
pub(crate) struct Caller {
    pub(crate) client: Client,
    inbox: String,
    requests: u64,
}

impl Caller {
    pub(crate) fn new(mut client: Client) -> Self {
        let inbox = format!("_INBOX.{:x}", fastrand::u64(..));
        client.subscribe(&format!("{inbox}.*"), "calls");
        Self { client, inbox, requests: 0 }
    }

    /// Publishes with a reply subject of its own, which is returned. Each header is given as its line.
    pub(crate) fn send(&mut self, subject: &str, headers: &[&str], payload: &str) -> String {
        self.requests += 1;
        let reply = format!("{}.{}", self.inbox, self.requests);
        if headers.is_empty() {
            self.client.send(format!("PUB {subject} {reply} {}\r\n{payload}\r\n", payload.len()));
        } else {
            let block = format!("NATS/1.0\r\n{}\r\n\r\n", headers.join("\r\n"));
            let sizes = format!("{} {}", block.len(), block.len() + payload.len());
            self.client.send(format!("HPUB {subject} {reply} {sizes}\r\n{block}{payload}\r\n"));
        }
        reply
    }

    /// The message that answers a request within `limit`; it may be a status.
    pub(crate) fn reply_to(&mut self, subject: &str, headers: &[&str], payload: &str, limit: Duration) -> Option<Msg> {
        let (reply, deadline) = (self.send(subject, headers, payload), Instant::now() + limit);
        let next = || self.client.next_msg_within(deadline.saturating_duration_since(Instant::now()));
        std::iter::from_fn(next).find(|message| message.subject == reply)
    }

    /// The document that answers a request; none after `limit` or if nobody listens.
    pub(crate) fn attempt(&mut self, subject: &str, headers: &[&str], payload: &str, limit: Duration) -> Option<Value> {
        serde_json::from_slice(&self.reply_to(subject, headers, payload, limit)?.payload).ok()
    }

    /// Repeats a request until it gets another answer than that JetStream is unavailable for now.
    pub(crate) fn insist(&mut self, subject: &str, headers: &[&str], payload: &str) -> Value {
        wait_for(&format!("{subject} is answered"), ELECTION, || {
            self.attempt(subject, headers, payload, ATTEMPT).filter(|answer| error_of(answer) != 10008)
        })
    }

    /// Insists on a request, named by what stands behind `$JS.API.`; no body if it is `null`.
    pub(crate) fn request(&mut self, subject: &str, body: &Value) -> Value {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.insist(&format!("$JS.API.{subject}"), &[], &body)
    }

    /// The same, for a request that should succeed.
    pub(crate) fn expect(&mut self, subject: &str, body: &Value) -> Value {
        let answer = self.request(subject, body);
        assert_eq!(answer["error"], Value::Null, "{subject}");
        answer
    }

    /// Publishes a message, whose text is also its id, until it is acknowledged. Returns its sequence number.
    pub(crate) fn store(&mut self, subject: &str, text: &str) -> u64 {
        let answer = self.insist(subject, &[&format!("Nats-Msg-Id: {text}")], text);
        answer["seq"].as_u64().filter(|&seq| seq > 0).unwrap_or_else(|| panic!("{subject}: {answer}"))
    }
}
