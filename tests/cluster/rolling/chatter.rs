//! Clients of four libraries that do the same: each publishes 1, 2, 3 … on `chatter.<its name>`, five numbers every ten
//! milliseconds, and reports what it gets on `chatter.*`. It is told one server; the rest is up to its library.

use std::collections::HashMap;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use tokio::runtime::Runtime;

use crate::support::c_programs::c_script;
use crate::support::node_scripts::node_script;
use crate::support::python_scripts::python_script;
use crate::support::scripts::KillOnDrop;

/// The names of the clients.
pub(super) const LIBRARIES: [&str; 4] = ["rust", "python", "node", "c"];

/// Numbers in the order of their arrival, by subscriber and subject.
#[derive(Default)]
struct Heard(Mutex<HashMap<(&'static str, String), Vec<u64>>>);

impl Heard {
    fn with<T>(&self, subscriber: &'static str, subject: &str, work: impl FnOnce(&mut Vec<u64>) -> T) -> T {
        let mut all = self.0.lock().expect("nobody has failed with the lock");
        work(all.entry((subscriber, subject.to_owned())).or_default())
    }

    fn note(&self, subscriber: &'static str, subject: &str, number: &str) {
        let number = number.parse().expect("a payload is a number");
        self.with(subscriber, subject, |numbers| numbers.push(number));
    }
}

/// The clients, which run until this is dropped.
pub(super) struct Chatter {
    heard: Arc<Heard>,
    _scripts: [KillOnDrop; 3],
    _rust: Runtime,
}

impl Chatter {
    /// Starts clients at each of three servers.
    pub(super) fn start(urls: &[String; 3]) -> Self {
        let heard = Arc::default();
        let scripts = [
            ("python", python_script("chatter.py", "python", &urls[0])),
            ("node", node_script("chatter.mjs", "node", &urls[1])),
            ("c", c_script("chatter", "c", &urls[2])),
        ];
        let scripts = scripts.map(|(name, command)| script(name, command, Arc::clone(&heard)));
        let rust = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let rust = rust.expect("a runtime");
        rust.spawn(in_rust(urls[2].clone(), Arc::clone(&heard)));
        Self { heard, _scripts: scripts, _rust: rust }
    }

    /// What a subscriber has got from a publisher, in order.
    pub(super) fn got(&self, subscriber: &'static str, publisher: &str) -> Vec<u64> {
        self.heard.with(subscriber, &format!("chatter.{publisher}"), |numbers| numbers.clone())
    }

    /// The last of them; zero if there is none.
    pub(super) fn last(&self, subscriber: &'static str, publisher: &str) -> u64 {
        self.heard.with(subscriber, &format!("chatter.{publisher}"), |numbers| numbers.last().copied().unwrap_or(0))
    }
}

/// Runs a program that prints a line `<subject> <payload>` for each message.
fn script(name: &'static str, mut command: Command, heard: Arc<Heard>) -> KillOnDrop {
    let mut child = KillOnDrop(command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("a client starts"));
    let output = BufReader::new(child.0.stdout.take().expect("standard output is piped"));
    std::thread::spawn(move || {
        for line in output.lines().map_while(Result::ok) {
            let (subject, number) = line.split_once(' ').expect("subject and payload");
            heard.note(name, subject, number);
        }
    });
    child
}

async fn in_rust(url: String, heard: Arc<Heard>) {
    let client = async_nats::ConnectOptions::new().name("rust").connect(url).await.expect("a connection");
    let mut messages = client.subscribe("chatter.*").await.expect("a subscription");
    tokio::spawn(async move {
        while let Some(message) = messages.next().await {
            heard.note("rust", &message.subject, &String::from_utf8_lossy(&message.payload));
        }
    });
    for number in 1..u64::MAX {
        client.publish("chatter.rust", number.to_string().into()).await.expect("the client takes a message");
        if number % 5 == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}
