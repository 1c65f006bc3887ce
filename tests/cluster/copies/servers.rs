//! Servers with JetStream domains of their own, joined as hub and leafnode over a [`Network`], and what tests ask of them.

use std::time::Duration;

use data_encoding::BASE64;
use serde_json::{Value, json};

use super::RETENTIONS;
use crate::cluster::network::{Flow, Network};
use crate::cluster::nodes::{Kind, Node, reference_version};
use crate::cluster::sites::sync;
use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{Server, TIMEOUT, free_port, wait_until};

/// The reference notices after 20 seconds that its origin is silent, and waits 30 for an answer before it backs off.
const COPY_TIMEOUT: Duration = Duration::from_secs(90);

/// Which program copies from which.
#[derive(Clone, Copy, Debug)]
pub(super) struct Way {
    pub(super) copier: Kind,
    pub(super) origin: Kind,
}

impl Way {
    /// Whether the copier acknowledges. Before 2.14 the reference takes a message away by having it sent.
    pub(super) fn acknowledges(self) -> bool {
        self.copier != Kind::Reference || reference_version() >= (2, 14)
    }

    /// Whether the origin gives a copier the consumer that suits the stream. Before 2.14 the reference takes it for any
    /// other client, which a work queue lets begin only at its start, and share with nobody.
    pub(super) fn knows_copiers(self) -> bool {
        self.origin != Kind::Reference || reference_version() >= (2, 14)
    }

    /// The retentions whose streams lose nothing when the link fails.
    pub(super) fn safe_retentions(self) -> &'static [&'static str] {
        if self.acknowledges() { &RETENTIONS } else { &RETENTIONS[..1] }
    }
}

/// A server, and a client of it.
pub(super) struct Site {
    pub(super) api: JsApi,
    pub(super) server: Server,
    _config: Config,
}

/// A server with the domain `origin`, and one with the domain `copier`.
pub(super) struct Pair {
    pub(super) origin: Site,
    pub(super) copier: Site,
    /// The origin is side 0.
    pub(super) network: Network,
}

impl Site {
    /// A server that accepts leafnodes at `port`. It advertises `public`, lest they find a way around a proxy. `more`
    /// stands in its file.
    pub(super) fn hub(kind: Kind, domain: &str, port: u16, public: u16, more: &str) -> Self {
        let keys = format!("listen: \"127.0.0.1:{port}\", advertise: \"127.0.0.1:{public}\", compression: off");
        Self::start(kind, domain, &format!("leafnodes {{ {keys} }}\n{more}"))
    }

    /// A leafnode of the hub at `port`. The answers to each [`JsApi`] stay on their side.
    pub(super) fn leaf(kind: Kind, domain: &str, port: u16, keys: &str, more: &str) -> Self {
        let remote = format!("url: \"nats-leaf://127.0.0.1:{port}\", deny_imports: [_JS], deny_exports: [_JS]\n{keys}");
        Self::start(kind, domain, &format!("leafnodes {{ reconnect: \"100ms\", remotes: [{{ {remote} }}] }}\n{more}"))
    }

    fn start(kind: Kind, domain: &str, text: &str) -> Self {
        let name = format!("{domain}-{}", fastrand::u32(..));
        let config =
            Config::new(&format!("server_name: {name}\njetstream {{ domain: {domain}, store_dir: store }}\n{text}"));
        let server = Node::builder(kind).args(&["-c", config.path()]).start();
        Self { api: JsApi::new(server.requester()), server, _config: config }
    }

    /// Ends the server with a signal and starts it again.
    pub(super) fn restart(&mut self, signal: i32) {
        self.server.signal(signal);
        self.server.wait_exit(TIMEOUT).expect("the server should end");
        self.server.restart_same_port();
        self.api = JsApi::new(self.server.requester());
    }

    pub(super) fn await_links(&self, count: u64) {
        let has_them = || self.server.get_json("/leafz")["leafnodes"] == count;
        wait_until(&format!("there are {count} leafnode connections"), TIMEOUT, has_them);
    }

    /// Waits until each knows what the other listens to.
    pub(super) fn await_interest_of(&self, other: &Self) {
        sync(&mut self.server.client(), &mut other.server.client());
        sync(&mut other.server.client(), &mut self.server.client());
    }

    /// Creates a stream whose subjects begin with its name.
    pub(super) fn create(&mut self, name: &str, retention: &str) {
        let config = json!({"name": name, "subjects": [format!("{name}.>")], "retention": retention});
        self.api.expect(&format!("STREAM.CREATE.{name}"), &config);
    }

    /// Creates a stream without subjects of its own.
    pub(super) fn copy(&mut self, name: &str, mut config: Value) {
        config["name"] = name.into();
        self.api.expect(&format!("STREAM.CREATE.{name}"), &config);
    }

    /// Stores a message on each subject.
    pub(super) fn publish(&mut self, subjects: &[String]) {
        self.api.0.send(subjects.iter().map(|subject| format!("PUB {subject} _JS 1\r\nx\r\n")).collect::<String>());
        for answer in self.api.0.next_msgs(subjects.len()) {
            assert!(answer.text().contains("\"seq\"") && !answer.text().contains("error"), "{answer:?}");
        }
    }

    /// What a stream says of its mirror or of each source.
    pub(super) fn origins(&mut self, stream: &str) -> Vec<Value> {
        let mut info = self.api.expect(&format!("STREAM.INFO.{stream}"), &Value::Null);
        info["sources"].as_array().cloned().unwrap_or_else(|| vec![info["mirror"].take()])
    }

    pub(super) fn consumers(&mut self, stream: &str) -> Vec<Value> {
        let list = self.api.expect(&format!("CONSUMER.LIST.{stream}"), &Value::Null);
        list["consumers"].as_array().cloned().unwrap_or_default()
    }

    /// Subject and header block of each message, in order.
    pub(super) fn contents(&mut self, stream: &str) -> Vec<(String, String)> {
        let mut from = 1;
        let next = || {
            let answer =
                self.api.request(&format!("STREAM.MSG.GET.{stream}"), &json!({"seq": from, "next_by_subj": ">"}));
            let message = &answer["message"];
            from = message["seq"].as_u64()? + 1;
            let headers = BASE64.decode(message["hdrs"].as_str().unwrap_or_default().as_bytes()).expect("base64");
            Some((message["subject"].as_str()?.to_owned(), String::from_utf8(headers).expect("text")))
        };
        std::iter::from_fn(next).collect()
    }

    pub(super) fn subjects(&mut self, stream: &str) -> Vec<String> {
        self.contents(stream).into_iter().map(|(subject, _)| subject).collect()
    }

    /// Waits until something holds of a stream, and shows the stream if it never does.
    pub(super) fn await_that(&mut self, stream: &str, what: &str, mut holds: impl FnMut(&mut Self) -> bool) {
        let begin = std::time::Instant::now();
        while !holds(self) {
            if begin.elapsed() > COPY_TIMEOUT {
                let info = self.api.request(&format!("STREAM.INFO.{stream}"), &Value::Null);
                panic!("gave up waiting until {stream} {what}: {info}\n{}", json!(self.consumers(stream)));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Waits until a stream has heard from all its origins. Only then an interest stream keeps messages for it.
    pub(super) fn await_joined(&mut self, stream: &str) {
        let has_joined = |origin: &Value| origin["active"].as_i64() >= Some(0) && origin["error"].is_null();
        self.await_that(stream, "has heard from its origins", |site| site.origins(stream).iter().all(has_joined));
    }

    pub(super) fn await_messages(&mut self, stream: &str, count: u64) {
        self.await_that(stream, &format!("has {count} messages"), |site| site.api.messages(stream) == count);
    }

    /// Waits until a stream has the last of these subjects. Then it must have them all, in this order, and no others.
    pub(super) fn await_subjects(&mut self, stream: &str, subjects: &[String]) {
        self.await_subject(stream, subjects.last().expect("a subject to wait for"));
        assert_eq!(self.subjects(stream), subjects, "{stream}");
    }

    pub(super) fn await_subject(&mut self, stream: &str, subject: &str) {
        let (call, body) = (format!("STREAM.MSG.GET.{stream}"), json!({"last_by_subj": subject}));
        self.await_that(stream, &format!("has {subject}"), |site| site.api.request(&call, &body)["error"].is_null());
    }
}

impl Pair {
    /// The origin is the hub.
    pub(super) fn start(way: Way) -> Self {
        Self::start_with(way, "", "")
    }

    /// The same with keys of the leafnode's remote, and with text for both files.
    pub(super) fn start_with(way: Way, keys: &str, more: &str) -> Self {
        let (network, port) = (Network::new(), free_port());
        let proxy = network.proxy(0, port);
        let origin = Site::hub(way.origin, "origin", port, proxy, more);
        let copier = Site::leaf(way.copier, "copier", proxy, keys, more);
        origin.await_interest_of(&copier);
        Self { origin, copier, network }
    }

    /// The copier is the hub.
    pub(super) fn collecting(way: Way) -> Self {
        let (network, port) = (Network::new(), free_port());
        let proxy = network.proxy(1, port);
        let copier = Site::hub(way.copier, "copier", port, proxy, "");
        let origin = Site::leaf(way.origin, "origin", proxy, "", "");
        origin.await_interest_of(&copier);
        Self { origin, copier, network }
    }

    /// Ends the link, and waits until both sides know.
    pub(super) fn disconnect(&self) {
        self.network.set([Flow::Down; 2]);
        self.origin.await_links(0);
        self.copier.await_links(0);
    }

    pub(super) fn reconnect(&self) {
        assert_eq!(self.origin.server.get_json("/leafz")["leafnodes"], 0, "the link has come back by itself");
        self.network.set([Flow::Free; 2]);
        self.origin.await_interest_of(&self.copier);
    }
}
