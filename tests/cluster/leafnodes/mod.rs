//! Leafnodes and their hubs, with Leat and the reference in both roles.
//!
//! That something does not pass is shown by a message that is sent behind it and arrives.

mod access;
mod jetstream;
mod links;
mod messages;
mod transports;

use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};

use crate::cluster::nodes::Kind::{self, Leat, Reference};
use crate::cluster::nodes::Node;
use crate::cluster::sites::{self, in_each_role, sync};
use crate::support::config::Config;
use crate::support::{Client, Msg, Server, TIMEOUT, free_port, side_by_side, wait_until};

fn unique(prefix: &str) -> String {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    format!("{prefix}{}", COUNT.fetch_add(1, Ordering::Relaxed))
}

/// A server with a `leafnodes` block.
struct Site {
    server: Server,
    config: Config,
    /// Where it accepts leafnodes; 0 if it does not.
    port: u16,
}

impl Site {
    /// `keys` stand in the block, and `more` beside it.
    fn start(kind: Kind, port: u16, keys: &str, more: &str) -> Self {
        let config = Config::new(&text(port, keys, more));
        let builder = Node::builder(kind).args(&["-c", config.path(), "-n", &unique("site")]);
        let server = builder.start();
        server.await_stderr("Server is ready");
        Self { server, config, port }
    }

    fn hub(kind: Kind, keys: &str, more: &str) -> Self {
        Self::start(kind, free_port(), keys, more)
    }

    /// `keys` are those of its one remote.
    fn leaf(kind: Kind, url: &str, keys: &str, more: &str) -> Self {
        Self::start(kind, 0, &remote(url, keys), more)
    }

    /// `login` is empty, or ends with `@`.
    fn url(&self, login: &str) -> String {
        format!("nats-leaf://{login}127.0.0.1:{}", self.port)
    }

    fn reload(&self, keys: &str, more: &str) {
        let said = self.config.reload(&self.server, &text(self.port, keys, more));
        assert!(said.contains("Reloaded server configuration"), "{said}");
    }

    fn client(&self) -> Client {
        self.server.requester()
    }

    /// Users of these tests have their names as passwords.
    fn user(&self, name: &str) -> Client {
        self.server.connect().login(&json!({"verbose": false, "headers": true, "user": name, "pass": name}))
    }

    /// A connection to the port for leafnodes that has been greeted.
    fn dial(&self) -> Client {
        Client::connect(([127, 0, 0, 1], self.port).into())
    }

    fn links(&self) -> Vec<Value> {
        self.server.get_json("/leafz")["leafs"].as_array().cloned().unwrap_or_default()
    }

    fn await_links(&self, count: usize) {
        wait_until(&format!("there are {count} leafnode connections"), TIMEOUT, || self.links().len() == count);
    }
}

fn text(port: u16, keys: &str, more: &str) -> String {
    let listen = if port == 0 { String::new() } else { format!("listen: \"127.0.0.1:{port}\"") };
    format!("leafnodes {{\n{listen}\nreconnect: \"100ms\"\n{keys}\n}}\n{more}\n")
}

fn remote(url: &str, keys: &str) -> String {
    format!("remotes: [ {{\nurl: \"{url}\"\n{keys}\n}} ]")
}

/// The `cluster` blocks of two servers.
fn cluster_of_two(name: &str) -> [String; 2] {
    let first = free_port();
    [
        format!("cluster {{ name: {name}, listen: \"127.0.0.1:{first}\" }}"),
        format!("cluster {{ name: {name}, listen: \"127.0.0.1:-1\", routes: [\"nats://127.0.0.1:{first}\"] }}"),
    ]
}

/// Those of `subjects` whose messages get from one client to the other. A wildcard lets no more through than names do.
fn passing(from: &mut Client, to: &mut Client, subjects: &[&str]) -> Vec<String> {
    let [by_name, by_wildcard] = [subjects, &["*"]].map(|patterns| {
        patterns.iter().for_each(|pattern| to.send(format!("SUB {pattern} {pattern}\r\n")));
        let got = sites::passing(from, to, subjects);
        patterns.iter().for_each(|pattern| to.send(format!("UNSUB {pattern}\r\n")));
        to.messages_to_fence();
        got
    });
    assert!(by_wildcard.iter().all(|subject| by_name.contains(subject)), "{by_wildcard:?} beyond {by_name:?}");
    by_name
}

/// Small and large messages pass both ways, whole and in order, and requests with headers are answered.
fn talk(mut one: Client, mut other: Client) {
    const HEADERS: &str = "NATS/1.0\r\nA: b\r\n\r\n";
    let noise = std::iter::repeat_with(fastrand::alphanumeric).take(70_000);
    let large: String = noise.chain("again and ".repeat(20_000).chars()).collect();
    let payloads: Vec<String> = (0..200).map(|number| "x".repeat(number)).chain([large, "last".to_owned()]).collect();
    for _ in 0..2 {
        let (subject, inbox) = (unique("talk."), unique("inbox."));
        other.subscribe(&subject, &subject);
        sync(&mut one, &mut other);
        payloads.iter().for_each(|payload| one.publish(&subject, payload));
        assert!(other.next_msgs(payloads.len()).iter().map(Msg::text).eq(&payloads));
        one.send(format!("SUB {inbox} {inbox}\r\nHPUB {subject} {inbox} 18 19\r\n{HEADERS}?\r\n"));
        let request = other.next_msg();
        assert_eq!((request.headers.as_deref(), request.text()), (Some(HEADERS.as_bytes()), "?"));
        other.publish(&request.reply.expect("a request has a reply subject"), "!");
        assert_eq!(one.next_msg().text(), "!");
        std::mem::swap(&mut one, &mut other);
    }
}
