//! `leat migrate` from a real nats-server: afterwards Leat has what that had, and goes on where it was.
//!
//! Both sides are read through the API, independently of the command's own comparison.

mod clients;
mod contents;
mod interruptions;
mod logins;
mod positions;
mod refusals;

use std::fs::{self, File};
use std::process::{Child, Stdio};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cluster::nodes::{Kind, Node};
use crate::support::cluster::{Caller, ELECTION};
use crate::support::js_api::error_of;
use crate::support::{Server, ServerBuilder, leat_command, wait_for, wait_until};

/// A nats-server and a Leat.
struct Sides {
    origin: Server,
    target: Server,
    _stores: [TempDir; 2],
}

/// The command at work. It is killed when this is dropped.
struct Run {
    child: Child,
    dir: TempDir,
}

impl Sides {
    fn start() -> Self {
        Self::start_with(|builder| builder, |builder| builder)
    }

    fn start_with(
        origin: impl FnOnce(ServerBuilder) -> ServerBuilder,
        target: impl FnOnce(ServerBuilder) -> ServerBuilder,
    ) -> Self {
        let stores = [(); 2].map(|()| TempDir::new().expect("a temporary directory"));
        let builder =
            |kind, store: &TempDir| Node::builder(kind).args(&["-js", "-sd", &store.path().to_string_lossy()]);
        let origin = origin(builder(Kind::Reference, &stores[0])).start();
        Self { origin, target: target(builder(Kind::Leat(2), &stores[1])).start(), _stores: stores }
    }

    fn callers(&self) -> [Caller; 2] {
        [&self.origin, &self.target].map(|server| Caller::new(server.requester()))
    }

    fn spawn(&self, args: &[&str]) -> Run {
        Run::spawn(&self.origin.url(), &self.target.url(), args)
    }

    /// Switches without forwarding, and returns the output.
    fn switch(&self) -> String {
        self.spawn(&["switch", "--no-forward", "--ack-timeout=0s", PATIENT]).ends_with(0)
    }
}

/// A busy machine must not make the command give a stream back.
const PATIENT: &str = "--max-pause=60s";

impl Run {
    fn spawn(from: &str, to: &str, args: &[&str]) -> Self {
        let dir = TempDir::new().expect("a temporary directory");
        let output = File::create(dir.path().join("output")).expect("a file for the output");
        let mut command = leat_command();
        command.args(["migrate", "--from", from]).env("LEAT_MIGRATE_TO", to).args(args).stdin(Stdio::null());
        command.stderr(output.try_clone().expect("a second descriptor")).stdout(output);
        Self { child: command.spawn().expect("the command starts"), dir }
    }

    fn output(&self) -> String {
        fs::read_to_string(self.dir.path().join("output")).expect("the output is text")
    }

    fn await_output(&mut self, text: &str) {
        wait_until(text, ELECTION, || {
            let has_ended = self.child.try_wait().expect("a child can be asked").is_some();
            let is_there = self.output().contains(text);
            assert!(is_there || !has_ended, "{text:?} is not in: {}", self.output());
            is_there
        });
    }

    /// Waits for this exit code, and returns the output.
    fn ends_with(mut self, code: i32) -> String {
        let status = wait_for("the command ends", ELECTION, || self.child.try_wait().expect("a child can be asked"));
        assert_eq!(status.code(), Some(code), "{}", self.output());
        self.output()
    }

    fn interrupt(self) -> String {
        // SAFETY: `kill` takes no pointers, and the child has not been waited for.
        assert_eq!(unsafe { libc::kill(self.child.id() as i32, libc::SIGINT) }, 0);
        self.ends_with(0)
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Creates a stream for the subjects below its name, with these settings instead or beside.
fn create(caller: &mut Caller, name: &str, more: &Value) {
    let config = merged(json!({"name": name, "subjects": [format!("{name}.>")]}), more);
    caller.expect(&format!("STREAM.CREATE.{name}"), &config);
}

fn create_consumer(caller: &mut Caller, stream: &str, name: &str, more: &Value) {
    let config = merged(json!({"durable_name": name, "ack_policy": "explicit"}), more);
    caller.expect(&format!("CONSUMER.CREATE.{stream}.{name}"), &json!({"stream_name": stream, "config": config}));
}

fn merged(mut document: Value, more: &Value) -> Value {
    more.as_object().into_iter().flatten().for_each(|(key, value)| document[key] = value.clone());
    document
}

/// Stores messages whose ids and texts are the subject and a number.
fn fill(caller: &mut Caller, subject: &str, numbers: impl IntoIterator<Item = u64>) {
    numbers.into_iter().for_each(|number| _ = caller.store(subject, &format!("{subject}{number}")));
}

fn info(caller: &mut Caller, stream: &str) -> Value {
    caller.expect(&format!("STREAM.INFO.{stream}"), &Value::Null)
}

fn consumer_info(caller: &mut Caller, stream: &str, name: &str) -> Value {
    caller.expect(&format!("CONSUMER.INFO.{stream}.{name}"), &Value::Null)
}

/// All messages of a stream, with numbers, times and headers.
fn messages(caller: &mut Caller, stream: &str) -> Vec<Value> {
    let (mut found, mut seq) = (Vec::new(), 1);
    loop {
        let mut answer = caller.request(&format!("STREAM.MSG.GET.{stream}"), &json!({"seq": seq, "next_by_subj": ">"}));
        let Some(at) = answer["message"]["seq"].as_u64() else {
            assert_eq!(error_of(&answer), 10037, "{answer}");
            return found;
        };
        found.push(answer["message"].take());
        seq = at + 1;
    }
}

/// Takes the next message of a pull consumer; returns its number in the stream and the subject for its acknowledgement.
fn fetch(caller: &mut Caller, stream: &str, consumer: &str) -> (u64, String) {
    let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}");
    caller.send(&subject, &[], r#"{"batch":1}"#);
    let reply = wait_for("a delivery", ELECTION, || caller.client.next_msg().reply);
    (reply.rsplit('.').nth(3).and_then(|seq| seq.parse().ok()).expect("a number"), reply)
}

/// The same with a confirmed acknowledgement.
fn consume(caller: &mut Caller, stream: &str, consumer: &str) -> u64 {
    let (seq, reply) = fetch(caller, stream, consumer);
    caller.reply_to(&reply, &[], "+ACK", ELECTION).expect("a confirmation");
    seq
}
