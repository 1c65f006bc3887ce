//! Clients of JetStream at work while the server is killed, loses its power, or cannot write: every message that was
//! acknowledged is there once and in order, a key has the value of its last answered revision or of the one under way,
//! and what was acknowledged to a work queue, and confirmed, does not come again. What clients know is kept here.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::storage::jetstream_features::{self, Batches, Copies, Counters, Restores};
use crate::support::disk::{self, Control};
use crate::support::{Server, TIMEOUT};

/// A connection that may end at any moment.
pub(crate) struct Connection {
    from: BufReader<TcpStream>,
    /// Its inboxes begin with this, and no others.
    own: String,
    next: usize,
}

pub(crate) struct Message {
    /// Behind the connection's own prefix; empty for a message of a stream.
    pub(crate) inbox: String,
    subject: String,
    pub(crate) reply: String,
    pub(crate) payload: Vec<u8>,
}

impl Connection {
    fn open(addr: SocketAddr) -> Self {
        let stream = TcpStream::connect(addr).unwrap();
        stream.set_read_timeout(Some(3 * TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        let own = format!("in{}.", stream.local_addr().unwrap().port());
        let hello = format!("CONNECT {{\"verbose\":false,\"headers\":true}}\r\nSUB {own}* 1\r\n");
        let mut connection = Self { from: BufReader::new(stream), own, next: 0 };
        connection.send(hello.as_bytes()).unwrap();
        connection
    }

    fn send(&mut self, bytes: &[u8]) -> Option<()> {
        self.from.get_mut().write_all(bytes).ok()
    }

    /// Publishes, with an answer to one of the connection's inboxes; `None` if the connection has ended.
    pub(crate) fn publish(&mut self, subject: &str, inbox: &str, headers: &str, payload: &[u8]) -> Option<()> {
        let (verb, sizes) = match headers.len() {
            0 => ("PUB", payload.len().to_string()),
            size => ("HPUB", format!("{size} {}", size + payload.len())),
        };
        let head = format!("{verb} {subject} {}{inbox} {sizes}\r\n{headers}", self.own);
        self.send(&[head.as_bytes(), payload, b"\r\n"].concat())
    }

    /// The subject of one of the connection's inboxes.
    pub(crate) fn inbox(&self, name: &str) -> String {
        format!("{}{name}", self.own)
    }

    /// Publishes without a request for an answer.
    pub(crate) fn publish_to(&mut self, subject: &str, payload: &[u8]) -> Option<()> {
        self.send(&[format!("PUB {subject} {}\r\n", payload.len()).as_bytes(), payload, b"\r\n"].concat())
    }

    /// The next message; `None` if the connection has ended.
    pub(crate) fn next(&mut self) -> Option<Message> {
        loop {
            let mut line = String::new();
            if self.from.read_line(&mut line).ok()? == 0 {
                return None;
            }
            let words = line.split_whitespace().collect::<Vec<_>>();
            let (subject, reply, header_size, size) = match words[..] {
                ["MSG", subject, _, size] => (subject, "", 0, size),
                ["MSG", subject, _, reply, size] => (subject, reply, 0, size),
                ["HMSG", subject, _, headers, size] => (subject, "", headers.parse().unwrap(), size),
                ["HMSG", subject, _, reply, headers, size] => (subject, reply, headers.parse().unwrap(), size),
                ["PING"] => {
                    self.send(b"PONG\r\n")?;
                    continue;
                }
                _ => continue,
            };
            let mut body = vec![0; size.parse::<usize>().unwrap() + 2];
            self.from.read_exact(&mut body).ok()?;
            let payload = body[header_size..body.len() - 2].to_vec();
            let inbox = subject.strip_prefix(&self.own).unwrap_or_default().to_owned();
            return Some(Message { inbox, subject: subject.to_owned(), reply: reply.to_owned(), payload });
        }
    }

    /// Asks, and waits for the answer.
    pub(crate) fn ask(&mut self, subject: &str, headers: &str, payload: &[u8]) -> Option<Message> {
        self.next += 1;
        let inbox = format!("answer{}", self.next);
        self.publish(subject, &inbox, headers, payload)?;
        loop {
            let message = self.next()?;
            if message.inbox == inbox {
                return Some(message);
            }
        }
    }

    /// A request to the API, which must succeed.
    pub(crate) fn done(&mut self, call: &str, body: &Value) -> Option<Value> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let answer = self.ask(&format!("$JS.API.{call}"), "", body.as_bytes())?;
        let answer: Value = serde_json::from_slice(&answer.payload).unwrap();
        assert!(answer["error"].is_null(), "{call} {body}: {answer}");
        Some(answer)
    }

    /// All messages of a stream: number, subject and payload.
    pub(crate) fn everything(&mut self, stream: &str) -> Vec<(u64, String, Vec<u8>)> {
        // A push consumer needs a literal subscription, which the connection's wildcard must not match too.
        let inbox = format!("{}all.{}", self.own, self.next);
        self.send(format!("SUB {inbox} {inbox}\r\n").as_bytes()).unwrap();
        let config = json!({"deliver_subject": inbox, "ack_policy": "none", "deliver_policy": "all"});
        let body = json!({"stream_name": stream, "config": config});
        let count = self.done(&format!("CONSUMER.CREATE.{stream}"), &body).unwrap()["num_pending"].as_u64().unwrap();
        let mut all = Vec::new();
        while (all.len() as u64) < count {
            let message = self.next().unwrap();
            if let Some(seq) = sequence(&message.reply) {
                all.push((seq, message.subject, message.payload));
            }
        }
        all
    }
}

/// The number of a message, from where it is acknowledged.
fn sequence(reply: &str) -> Option<u64> {
    reply.strip_prefix("$JS.ACK.")?.split('.').nth(3)?.parse().ok()
}

/// Something that clients do until the connection ends, and go on with on the next one.
pub(crate) trait Workload: Send {
    /// Returns at the end of the connection.
    fn run(&mut self, connection: &mut Connection, progress: &AtomicU64) -> Option<()>;

    /// Compares what is there with what was told.
    fn verify(&mut self, connection: &mut Connection);
}

/// Publishes, so many of them without an answer.
struct Publishes {
    stream: &'static str,
    window: usize,
    has_ids: bool,
    next: usize,
    open: BTreeSet<usize>,
    acknowledged: BTreeMap<u64, usize>,
}

impl Publishes {
    fn new(stream: &'static str, window: usize, has_ids: bool) -> Self {
        Self { stream, window, has_ids, next: 0, open: BTreeSet::new(), acknowledged: BTreeMap::new() }
    }

    fn send(&self, connection: &mut Connection, number: usize) -> Option<()> {
        let id = if self.has_ids { format!("NATS/1.0\r\nNats-Msg-Id: {number}\r\n\r\n") } else { String::new() };
        let payload = format!("{number} {}", "x".repeat(number % 500));
        connection.publish(&format!("{}.x", self.stream), &number.to_string(), &id, payload.as_bytes())
    }
}

impl Workload for Publishes {
    fn run(&mut self, connection: &mut Connection, progress: &AtomicU64) -> Option<()> {
        if self.has_ids {
            // Nobody knows what has become of these.
            self.open.clone().into_iter().try_for_each(|number| self.send(connection, number))?;
        } else {
            self.open.clear();
        }
        loop {
            while self.open.len() < self.window {
                self.open.insert(self.next);
                self.next += 1;
                self.send(connection, self.next - 1)?;
            }
            let answer = connection.next()?;
            let number = answer.inbox.parse().unwrap();
            let told: Value = serde_json::from_slice(&answer.payload).unwrap();
            let seq = told["seq"].as_u64().filter(|seq| *seq > 0).unwrap_or_else(|| panic!("{told}"));
            assert!(self.open.remove(&number), "{number} is answered twice");
            assert_eq!(self.acknowledged.insert(seq, number), None, "{seq} is given again");
            progress.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn verify(&mut self, connection: &mut Connection) {
        let all = connection.everything(self.stream);
        let number = |payload: &[u8]| {
            let text = std::str::from_utf8(payload).unwrap();
            let (number, filler) = text.split_once(' ').unwrap();
            let number = number.parse::<usize>().unwrap();
            assert_eq!(filler.len(), number % 500, "{number} is whole");
            number
        };
        let there = all.iter().map(|(seq, _, payload)| (*seq, number(payload))).collect::<BTreeMap<_, _>>();
        assert!(there.keys().copied().eq(1..=all.len() as u64), "{} has a gap", self.stream);
        let lost = self.acknowledged.iter().find(|(seq, number)| there.get(seq) != Some(number));
        assert_eq!(lost, None, "{} has lost a message", self.stream);
        let different = there.values().collect::<BTreeSet<_>>();
        assert_eq!(different.len(), there.len(), "{} has a message twice", self.stream);
    }
}

/// Values that are replaced by revision.
#[derive(Default)]
struct Revisions {
    /// Revision and value of each key, as far as answers say.
    known: BTreeMap<String, (u64, u64)>,
    /// A key and its next value, of which nobody knows whether it has arrived.
    open: Option<(String, u64)>,
    next: u64,
}

impl Revisions {
    /// What a key has is what was answered last, or what was under way.
    fn look(&mut self, connection: &mut Connection) -> Option<()> {
        let Some((key, value)) = self.open.take() else { return Some(()) };
        let wanted = json!({"last_by_subj": key}).to_string();
        let found = connection.ask("$JS.API.STREAM.MSG.GET.BUCKET", "", wanted.as_bytes());
        let Some(found) = found else {
            self.open = Some((key, value));
            return None;
        };
        let found: Value = serde_json::from_slice(&found.payload).unwrap();
        let (revision, there) = match found["message"]["seq"].as_u64() {
            Some(revision) => {
                let data = data_encoding::BASE64.decode(found["message"]["data"].as_str().unwrap().as_bytes()).unwrap();
                (revision, std::str::from_utf8(&data).unwrap().parse::<u64>().unwrap())
            }
            None => (0, 0),
        };
        let before = self.known.get(&key).copied().unwrap_or_default();
        assert!((revision, there) == before || revision > before.0 && there == value, "{key}: {found}, was {before:?}");
        self.known.insert(key, (revision, there));
        Some(())
    }
}

impl Workload for Revisions {
    fn run(&mut self, connection: &mut Connection, progress: &AtomicU64) -> Option<()> {
        self.look(connection)?;
        loop {
            self.next += 1;
            let key = format!("BUCKET.{}", self.next % 7);
            let revision = self.known.get(&key).map_or(0, |(revision, _)| *revision);
            let headers = format!("NATS/1.0\r\nNats-Expected-Last-Subject-Sequence: {revision}\r\n\r\n");
            self.open = Some((key.clone(), self.next));
            let answer = connection.ask(&key, &headers, self.next.to_string().as_bytes())?;
            let told: Value = serde_json::from_slice(&answer.payload).unwrap();
            let seq = told["seq"].as_u64().filter(|seq| *seq > revision).unwrap_or_else(|| panic!("{key}: {told}"));
            self.known.insert(key, (seq, self.next));
            self.open = None;
            progress.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn verify(&mut self, connection: &mut Connection) {
        self.look(connection).unwrap();
        for (key, known) in self.known.clone() {
            self.open = Some((key.clone(), 0));
            self.look(connection).unwrap();
            assert_eq!(self.known[&key], known, "{key}");
        }
    }
}

/// A work queue with one worker.
#[derive(Default)]
struct Queue {
    published: u64,
    stored: BTreeSet<u64>,
    /// Acknowledged, perhaps in vain.
    acknowledged: BTreeSet<u64>,
    confirmed: BTreeSet<u64>,
}

impl Queue {
    fn take(&mut self, connection: &mut Connection, progress: &AtomicU64) -> Option<bool> {
        let body = json!({"batch": 20, "no_wait": true}).to_string();
        connection.publish("$JS.API.CONSUMER.MSG.NEXT.QUEUE.worker", "work", "", body.as_bytes())?;
        let mut messages = Vec::new();
        while messages.len() < 20 {
            let message = connection.next()?;
            match sequence(&message.reply) {
                Some(seq) => messages.push((seq, message.reply)),
                // There are no more.
                None if message.inbox == "work" => break,
                None => {}
            }
        }
        let is_empty = messages.is_empty();
        for (seq, reply) in messages {
            assert!(!self.confirmed.contains(&seq), "{seq} comes again");
            self.acknowledged.insert(seq);
            connection.ask(&reply, "", b"+ACK")?;
            self.confirmed.insert(seq);
            progress.fetch_add(1, Ordering::Relaxed);
        }
        Some(is_empty)
    }
}

impl Workload for Queue {
    fn run(&mut self, connection: &mut Connection, progress: &AtomicU64) -> Option<()> {
        loop {
            for _ in 0..20 {
                self.published += 1;
                let answer = connection.ask("QUEUE.x", "", self.published.to_string().as_bytes())?;
                let told: Value = serde_json::from_slice(&answer.payload).unwrap();
                let seq = told["seq"].as_u64().filter(|seq| *seq > 0).unwrap_or_else(|| panic!("{told}"));
                assert!(self.stored.insert(seq), "{seq} is given again");
            }
            self.take(connection, progress)?;
        }
    }

    fn verify(&mut self, connection: &mut Connection) {
        // What was delivered and not acknowledged comes again after a second.
        let (progress, since) = (AtomicU64::new(0), Instant::now());
        loop {
            self.take(connection, &progress).unwrap();
            let info = connection.done("CONSUMER.INFO.QUEUE.worker", &Value::Null).unwrap();
            if info["num_pending"] == 0 && info["num_ack_pending"] == 0 {
                break;
            }
            assert!(since.elapsed() < 4 * TIMEOUT, "the queue does not become empty: {info}");
        }
        let lost = self.stored.difference(&self.acknowledged).next();
        assert_eq!(lost, None, "a job was lost");
        let info = connection.done("STREAM.INFO.QUEUE", &Value::Null).unwrap();
        assert_eq!(info["state"]["messages"], 0, "{info}");
    }
}

fn start(dir: &Path) -> Server {
    Server::builder().shards(2).monitor().args(&["-js", "-sd", dir.to_str().unwrap()]).start()
}

fn create(server: &Server) {
    let mut connection = Connection::open(server.addr());
    for (name, more) in [
        ("SINGLE", json!({})),
        ("WINDOW", json!({})),
        ("ONCE", json!({"duplicate_window": 3_600_000_000_000_u64})),
        ("BUCKET", json!({"max_msgs_per_subject": 1, "discard": "new"})),
        ("QUEUE", json!({"retention": "workqueue"})),
    ] {
        let mut config = json!({"name": name, "subjects": [format!("{name}.>")]});
        config.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        connection.done(&format!("STREAM.CREATE.{name}"), &config).unwrap();
    }
    jetstream_features::create(&mut connection);
    let config = json!({"durable_name": "worker", "ack_policy": "explicit", "ack_wait": 1_000_000_000});
    let body = json!({"stream_name": "QUEUE", "config": config});
    connection.done("CONSUMER.CREATE.QUEUE.worker", &body).unwrap();
}

/// Waits until clients were told so much more.
fn await_progress(progress: &AtomicU64, more: u64) {
    let (until, since) = (progress.load(Ordering::Relaxed) + more, Instant::now());
    while progress.load(Ordering::Relaxed) < until {
        assert!(since.elapsed() < 4 * TIMEOUT, "nothing is acknowledged any more");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Lives of a server with all workloads. `end` ends it, and when it returns the server can be started again.
fn lives(dir: &Path, otherwise: u64, mut end: impl FnMut(&mut fastrand::Rng, &mut Server, &AtomicU64)) {
    let (rounds, seed) = (disk::rounds(otherwise), disk::seed());
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut server = start(dir);
    create(&server);
    let mut workloads: Vec<Box<dyn Workload>> = vec![
        Box::new(Publishes::new("SINGLE", 1, false)),
        Box::new(Publishes::new("WINDOW", 500, false)),
        Box::new(Publishes::new("ONCE", 100, true)),
        Box::new(Revisions::default()),
        Box::new(Queue::default()),
        Box::new(Counters::default()),
        Box::new(Batches::default()),
        Box::new(Copies),
        Box::new(Restores::default()),
    ];
    let progress = AtomicU64::new(0);
    for _ in 0..rounds {
        let addr = server.addr();
        std::thread::scope(|scope| {
            for workload in &mut workloads {
                let progress = &progress;
                scope.spawn(move || workload.run(&mut Connection::open(addr), progress));
            }
            await_progress(&progress, rng.u64(1..5000));
            end(&mut rng, &mut server, &progress);
        });
        server.restart_same_port();
    }
    for workload in &mut workloads {
        workload.verify(&mut Connection::open(server.addr()));
    }
    println!("seed {seed}: {rounds} lives, {} acknowledgements", progress.into_inner());
}

#[test]
fn nothing_acknowledged_is_lost_when_the_server_is_killed() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = disk::mounted().unwrap_or_else(|| temporary.path().to_owned()).join("jetstream");
    lives(&dir, 4, |_, server, _| server.kill());
}

#[test]
#[ignore = "needs a disk with a volatile cache, see tools/storage-faults.py"]
fn nothing_acknowledged_is_lost_when_power_fails() {
    let (mut control, dir) = (Control::connect().unwrap(), disk::mounted().unwrap().join("jetstream"));
    lives(&dir, 15, |rng, server, _| {
        let cuts = rng.u8(..4) > 0;
        if cuts {
            control.order("cut");
        }
        server.kill();
        if cuts {
            control.order("restore");
        }
    });
}

/// Clients wait while nothing can be written, and go on afterwards.
#[test]
#[ignore = "needs a disk that fails, see tools/storage-faults.py"]
fn nothing_acknowledged_is_lost_while_writes_fail() {
    let (mut control, dir) = (Control::connect().unwrap(), disk::mounted().unwrap().join("jetstream"));
    lives(&dir, 8, |rng, server, progress| {
        control.order("fail");
        std::thread::sleep(Duration::from_millis(rng.u64(..500)));
        let ends_first = rng.bool();
        if ends_first {
            server.kill();
        }
        control.order("heal");
        if !ends_first {
            await_progress(progress, 1000);
            server.kill();
        }
    });
}
