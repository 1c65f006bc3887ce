//! A server with JetStream and one client that pulls and acknowledges, across restarts.

use serde_json::{Value, json};

use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{Msg, Server, TIMEOUT};

pub(crate) const MS: i64 = 1_000_000;
pub(crate) const HOUR: i64 = 3_600_000 * MS;

/// Works on the stream `S`, which has the subjects `s.*`.
pub(crate) struct Worker {
    pub(crate) api: JsApi,
    pub(crate) server: Server,
    _config: Config,
}

impl Worker {
    pub(crate) fn start(shards: usize, retention: &str) -> Self {
        let config = Config::new("jetstream { store_dir: jetstream }");
        let server = config.server().shards(shards).monitor().start();
        let mut api = JsApi::new(server.requester());
        api.expect("STREAM.CREATE.S", &json!({"name": "S", "subjects": ["s.*"], "retention": retention}));
        Self { api, server, _config: config }
    }

    /// Ends the server with a signal and starts it again.
    pub(crate) fn restart(&mut self, signal: i32) {
        self.server.signal(signal);
        self.server.wait_exit(TIMEOUT).expect("the server should end");
        self.server.restart_same_port();
        self.api = JsApi::new(self.server.requester());
    }

    /// Runs a check now, after recovery from the log, and after recovery from a checkpoint.
    pub(crate) fn across_restarts(&mut self, check: impl Fn(&mut Self)) {
        check(self);
        for signal in [libc::SIGKILL, libc::SIGTERM] {
            self.restart(signal);
            check(self);
        }
    }

    /// Processor time that the server and its companions have used, in ticks of the kernel's clock.
    pub(crate) fn cpu_ticks(&self) -> u64 {
        let of = |process: &Server| {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", process.pid())).expect("the server runs");
            let (_, fields) = stat.rsplit_once(')').expect("its name ends");
            fields.split_whitespace().skip(11).take(2).map(|ticks| ticks.parse::<u64>().expect("a number")).sum::<u64>()
        };
        self.server.processes().map(of).sum()
    }

    /// Creates or updates a consumer.
    pub(crate) fn consumer(&mut self, name: &str, config: &Value) {
        assert_eq!(self.api.create_consumer("S", name, config)["error"], Value::Null, "{config}");
    }

    pub(crate) fn info(&mut self, consumer: &str) -> Value {
        self.api.expect(&format!("CONSUMER.INFO.S.{consumer}"), &Value::Null)
    }

    pub(crate) fn messages(&mut self) -> Value {
        self.api.expect("STREAM.INFO.S", &Value::Null)["state"]["messages"].take()
    }

    /// Sends a pull request and returns the first thing that comes.
    pub(crate) fn pull(&mut self, consumer: &str, body: &Value) -> Msg {
        self.api.0.send(request(&format!("$JS.API.CONSUMER.MSG.NEXT.S.{consumer}"), &body.to_string()));
        self.api.0.next_msg()
    }

    /// Waits for the next message and returns the subject that acknowledges it.
    pub(crate) fn fetch(&mut self, consumer: &str) -> String {
        self.pull(consumer, &json!(1)).reply.expect("a delivery")
    }

    /// Sends an acknowledgement of any kind and waits for its confirmation.
    pub(crate) fn reply(&mut self, subject: &str, body: &str) {
        self.api.0.send(request(subject, body));
        assert_eq!(status(&self.api.0.next_msg()), "", "{subject} {body}");
    }

    /// Fetches and acknowledges messages.
    pub(crate) fn consume(&mut self, consumer: &str, count: usize) {
        for _ in 0..count {
            let subject = self.fetch(consumer);
            self.reply(&subject, "+ACK");
        }
    }
}

/// The frame of a request whose answer a [`JsApi`] gets.
pub(crate) fn request(subject: &str, body: &str) -> String {
    format!("PUB {subject} _JS {}\r\n{body}\r\n", body.len())
}

/// Code and text of a status; empty for other messages.
pub(crate) fn status(message: &Msg) -> &str {
    let headers = std::str::from_utf8(message.headers.as_deref().unwrap_or_default()).expect("text");
    headers.lines().next().and_then(|line| line.strip_prefix("NATS/1.0 ")).unwrap_or_default()
}

/// The stream sequence in the subject of an acknowledgement.
pub(crate) fn seq_of(subject: &str) -> u64 {
    subject.split('.').nth(5).and_then(|seq| seq.parse().ok()).expect("a sequence number")
}
