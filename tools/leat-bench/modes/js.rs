//! Work against JetStream: messages that are published, fetched and read in order, and key-value buckets.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::args::Options;
use crate::failure::{Failure, Outcome};
use crate::fleet::trial::{Moment, Trial, costs, rate};
use crate::js::args::{Destinations, Storage, StreamOptions, Work};
use crate::js::session::{Extra, Session};
use crate::load::block::subject_names;
use crate::load::drive::Target;
use crate::load::plan::Verdict;
use crate::modes::{Job, at_least_one};
use crate::results::figures::{FigureList, Run};
use crate::results::progress::Progress;
use crate::results::stats::{Better, latency_figures};

/// Publishes of a client under way, unless told otherwise.
const WINDOW: usize = 4096;

/// Messages to fetch or to read, unless told otherwise.
const STORED: u64 = 1_000_000;

/// The stream of a run; it is made anew, and deleted at the end.
pub(crate) const STREAM: &str = "LEAT_BENCH";

/// Time for a change of leader.
const SETTLING: Duration = Duration::from_millis(200);

/// How long a mirror may get nothing, or a stream be without its leader.
const PATIENCE: Duration = Duration::from_secs(30);

/// Its mirror.
const MIRROR: &str = "LEAT_BENCH_MIRROR";

/// The same for key-value buckets.
const BUCKET_STREAM: &str = "KV_LEAT_BENCH";

/// Does the work once.
pub(crate) fn run(
    job: &Job,
    target: &Target,
    progress: &Progress,
    stream: &StreamOptions,
    work: &Work,
) -> Outcome<Run> {
    if job.options.threads != 1 {
        return Err(Failure::new("js works with one thread"));
    }
    if job.options.headers != 0 {
        return Err(Failure::new("js sets the headers itself: try --ids"));
    }
    let mut bench = Bench { trial: Trial::new(job, target, progress)?, stream, made: Vec::new() };
    match work {
        Work::Pub { clients, sync, ids, to } => bench.publish(*clients, *sync, *ids, *to),
        Work::Fetch { clients, messages } => bench.fetch(*clients, *messages),
        Work::Read => bench.read(),
        Work::Batch { clients, messages } => bench.batches(*clients, *messages),
        Work::Count { clients, keys } => bench.count(*clients, *keys),
        Work::Mirror => bench.mirror(),
        Work::KvPut { clients, keys } => bench.put(*clients, *keys),
        Work::KvGet { clients, keys } => bench.get(*clients, *keys),
    }
}

/// The work in a few words.
pub(crate) fn describe(work: &Work, options: &Options, stream: &StreamOptions, size: &str) -> String {
    let ids = |ids: bool| if ids { ", with ids" } else { "" };
    let text = match work {
        Work::Pub { sync: true, clients: 1, ids: has, .. } => format!("publish {size}, one by one{}", ids(*has)),
        Work::Pub { sync: true, clients, ids: has, .. } => {
            format!("publish {size}, {clients} clients one by one{}", ids(*has))
        }
        Work::Pub { clients, ids: has, .. } => {
            let window = options.window.unwrap_or(WINDOW);
            let clients = if *clients == 1 { String::new() } else { format!("{clients} clients, ") };
            format!("publish {size}, {clients}{window} under way{}", ids(*has))
        }
        Work::Fetch { messages, .. } => format!("fetch {messages} with acks, {size}"),
        Work::Read => format!("ordered reading, {size}"),
        Work::Batch { messages, .. } => format!("atomic batches of {messages}, {size}"),
        Work::Count { clients, .. } => format!("counters, {clients} clients"),
        Work::Mirror => format!("mirror catching up, {size}"),
        Work::KvPut { clients, .. } => format!("key-value put {size}, {clients} clients"),
        Work::KvGet { clients, .. } => format!("key-value get {size}, {clients} clients"),
    };
    let text = match work {
        Work::Pub { to: Destinations { streams: streams @ 2.., .. }, .. } => format!("{text}, {streams} streams"),
        _ => text,
    };
    let StreamOptions { storage, replicas, .. } = *stream;
    let text = if replicas > 1 { format!("{text}, {replicas} replicas") } else { text };
    if storage == Storage::Memory { format!("{text}, in memory") } else { text }
}

/// What the stream of a run listens to.
fn pattern(prefix: &str, subjects: &[String]) -> Vec<String> {
    if subjects.len() == 1 { subjects.to_vec() } else { vec![format!("{prefix}.>")] }
}

/// One piece of work under way.
struct Bench<'a> {
    trial: Trial<'a, Session>,
    stream: &'a StreamOptions,
    /// The names of its streams.
    made: Vec<String>,
}

impl Bench<'_> {
    fn publish(&mut self, clients: usize, sync: bool, ids: bool, to: Destinations) -> Outcome<Run> {
        at_least_one("--streams", to.streams)?;
        let options = &self.trial.job.options;
        let window = if sync { 1 } else { options.window.unwrap_or(WINDOW) };
        self.connect(clients)?;
        let limits = to.max_bytes.map_or_else(|| json!({}), |bytes| json!({ "max_bytes": bytes }));
        let mut by_stream = Vec::new();
        for (name, prefix) in subject_names(STREAM, to.streams).iter().zip(subject_names(&options.subject, to.streams))
        {
            let subjects = subject_names(&prefix, options.subjects);
            self.make_stream(&name.replace('.', "_"), &pattern(&prefix, &subjects), &limits)?;
            by_stream.push(subjects);
        }
        let in_turn = (0..by_stream[0].len()).flat_map(|at| by_stream.iter().map(move |it| it[at].clone()));
        let extra = if ids { Extra::Id } else { Extra::Nothing };
        self.operations(&Vec::from_iter(in_turn), window, extra, "acknowledged publishes")
    }

    fn batches(&mut self, clients: usize, messages: u64) -> Outcome<Run> {
        let options = &self.trial.job.options;
        let window = options.window.unwrap_or(WINDOW).next_multiple_of(messages as usize);
        let subjects = subject_names(&options.subject, options.subjects);
        self.connect(clients)?;
        self.make_stream(STREAM, &pattern(&options.subject, &subjects), &json!({ "allow_atomic": true }))?;
        self.operations(&subjects, window, Extra::Batch(messages), "messages in batches")
    }

    fn count(&mut self, clients: usize, keys: u64) -> Outcome<Run> {
        let options = &self.trial.job.options;
        let subjects = (0..keys.max(1)).map(|key| format!("{}.{key}", options.subject)).collect::<Vec<_>>();
        self.connect(clients)?;
        let counters = json!({ "allow_msg_counter": true, "max_msgs_per_subject": 1, "allow_direct": true });
        self.make_stream(STREAM, &[format!("{}.*", options.subject)], &counters)?;
        self.measured(&subjects, 0, options.window.unwrap_or(1), Extra::Increment, "counted messages")
    }

    /// Messages are there when the mirror says so.
    fn mirror(&mut self) -> Outcome<Run> {
        let count = self.stored(1)?;
        let info = format!("$JS.API.STREAM.INFO.{MIRROR}");
        let first = self.trial.moment()?;
        self.make_stream(MIRROR, &[], &json!({ "mirror": { "name": STREAM } }))?;
        let mut seen = (0, Instant::now());
        while seen.0 < count {
            std::thread::sleep(Duration::from_millis(5));
            let copied = self.ask(&info, &json!({}))?["state"]["messages"].as_u64().unwrap_or(0);
            if copied > seen.0 {
                seen = (copied, Instant::now());
            } else if seen.1.elapsed() > PATIENCE {
                return Err(Failure::new(format!("the mirror has {copied} of {count} messages, and gets no more")));
            }
        }
        let mut last = self.trial.moment()?;
        last.delivered = first.delivered + count;
        self.delivered(first, last, count, false)
    }

    fn put(&mut self, clients: usize, keys: u64) -> Outcome<Run> {
        self.connect(clients)?;
        let subjects = self.make_bucket(keys)?;
        self.operations(&subjects, self.trial.job.options.window.unwrap_or(1), Extra::Nothing, "puts")
    }

    fn get(&mut self, clients: usize, keys: u64) -> Outcome<Run> {
        self.connect(clients)?;
        let subjects = self.make_bucket(keys)?;
        self.fill(&subjects, keys)?;
        let prefix = format!("$JS.API.DIRECT.GET.{BUCKET_STREAM}.");
        let requests: Vec<String> = subjects.iter().map(|subject| format!("{prefix}{subject}")).collect();
        let window = self.trial.job.options.window.unwrap_or(1);
        self.measured(&requests, 0, window, Extra::Nothing, "gets")
    }

    fn fetch(&mut self, clients: usize, messages: u64) -> Outcome<Run> {
        const CONSUMER: &str = "readers";
        let count = self.stored(clients)?;
        let config = json!({
            "durable_name": CONSUMER, "ack_policy": "explicit", "max_ack_pending": -1, "deliver_policy": "all",
            "replay_policy": "instant", "ack_wait": 60_000_000_000_u64,
        });
        self.make_consumer(CONSUMER, &config)?;
        for session in &mut self.trial.fleet.sessions {
            session.fetches(STREAM, CONSUMER, messages);
        }
        self.trial.fleet.all_publish(1);
        let (before, first) = (self.trial.fleet.tally.delivered, self.trial.moment()?);
        self.trial.fleet.start(crate::fleet::Pace::Closed, count.div_ceil(messages));
        let is_whole = self.trial.await_deliveries(before, count)?;
        // Acknowledgements count when the server has heard them.
        let info = format!("$JS.API.CONSUMER.INFO.{STREAM}.{CONSUMER}");
        while is_whole && self.ask(&info, &json!({}))?["ack_floor"]["stream_seq"] != count {}
        let last = self.trial.moment()?;
        self.delivered(first, last, count, clients == 1)
    }

    fn read(&mut self) -> Outcome<Run> {
        let count = self.stored(1)?;
        let first = self.trial.moment()?;
        let config = json!({
            "name": "reader", "deliver_subject": self.trial.fleet.sessions[0].feed_subject(), "ack_policy": "none",
            "max_deliver": 1, "flow_control": true, "idle_heartbeat": 5_000_000_000_u64, "mem_storage": true,
            "num_replicas": 1, "deliver_policy": "all", "replay_policy": "instant",
        });
        self.make_consumer("reader", &config)?;
        self.trial.await_deliveries(first.delivered, count)?;
        let last = self.trial.moment()?;
        self.delivered(first, last, count, true)
    }

    /// Repeats publishes to these subjects.
    fn operations(&mut self, subjects: &[String], window: usize, extra: Extra, what: &str) -> Outcome<Run> {
        let size = self.trial.job.options.size;
        self.measured(subjects, size, window, extra, what)
    }

    fn measured(&mut self, subjects: &[String], size: usize, window: usize, extra: Extra, what: &str) -> Outcome<Run> {
        let clients = self.trial.fleet.sessions.len();
        for session in &mut self.trial.fleet.sessions {
            session.publishes(subjects, size, extra);
        }
        self.trial.fleet.all_publish(window.max(1) as u64);
        let (first, last) = self.trial.measure(clients, 0)?;
        let mut list = FigureList::default();
        list.push("rate_per_s", what, "/s", Better::More, rate(first, last, |m| m.acknowledged));
        costs(&mut list, first, last, last.acknowledged - first.acknowledged);
        let latency = self.trial.fleet.tally.publish_latency.clone();
        latency_figures(&latency, "latency", "request to answer", &mut list.0);
        let fleet = &self.trial.fleet;
        let (expected, lost) = (fleet.published(), fleet.outstanding());
        let verdict = Verdict { expected, received: expected - lost, lost, duplicate: 0 };
        self.end()?;
        Ok(self.trial.report("operations", list, Some(latency), Some(verdict), Vec::new(), false))
    }

    fn delivered(&mut self, first: Moment, last: Moment, count: u64, is_alone: bool) -> Outcome<Run> {
        self.trial.progress.clear();
        let mut list = FigureList::default();
        list.push("rate_per_s", "messages", "/s", Better::More, rate(first, last, |m| m.delivered));
        costs(&mut list, first, last, last.delivered - first.delivered);
        let received = last.delivered - first.delivered;
        let (lost, duplicate) = (count.saturating_sub(received), received.saturating_sub(count));
        let gaps: u64 = self.trial.fleet.sessions.iter().map(|session| session.gaps).sum();
        let gaps = if is_alone { gaps } else { 0 };
        let notes = (gaps > 0).then(|| format!("{gaps} messages were not the successor of the one before"));
        self.end()?;
        let verdict = Verdict { expected: count, received, lost, duplicate };
        Ok(self.trial.report("messages", list, None, Some(verdict), notes.into_iter().collect(), gaps > 0))
    }

    fn connect(&mut self, clients: usize) -> Outcome<()> {
        at_least_one("--clients", clients)?;
        for _ in 0..clients {
            self.trial.fleet.enlist(Session::open(&self.trial.target.url)?)?;
        }
        Ok(())
    }

    /// A stream with `--count` messages.
    fn stored(&mut self, clients: usize) -> Outcome<u64> {
        let options = &self.trial.job.options;
        let (count, subjects) = (options.count.unwrap_or(STORED), subject_names(&options.subject, options.subjects));
        self.connect(clients)?;
        self.make_stream(STREAM, &pattern(&options.subject, &subjects), &json!({}))?;
        self.fill(&subjects, count)?;
        Ok(count)
    }

    /// Stores a message for each subject in turn.
    fn fill(&mut self, subjects: &[String], count: u64) -> Outcome<()> {
        let size = self.trial.job.options.size;
        for session in &mut self.trial.fleet.sessions {
            session.publishes(subjects, size, Extra::Nothing);
        }
        self.trial.fleet.one_publishes(WINDOW as u64);
        self.trial.publish_all(count)
    }

    fn make_bucket(&mut self, keys: u64) -> Outcome<Vec<String>> {
        let bucket = json!({
            "max_msgs_per_subject": 1, "discard": "new", "allow_rollup_hdrs": true, "deny_delete": true,
            "allow_direct": true,
        });
        self.make_stream(BUCKET_STREAM, &["$KV.LEAT_BENCH.>".to_owned()], &bucket)?;
        Ok((0..keys.max(1)).map(|key| format!("$KV.LEAT_BENCH.key.{key}")).collect())
    }

    fn make_stream(&mut self, name: &str, subjects: &[String], more: &Value) -> Outcome<()> {
        // What an interrupted run has left.
        self.trial.fleet.request(0, &format!("$JS.API.STREAM.DELETE.{name}"), b"")?;
        let mut config = json!({
            "name": name, "subjects": subjects, "storage": self.stream.storage.name(), "retention": "limits",
            "max_consumers": -1, "max_msgs": -1, "max_bytes": -1, "max_age": 0, "num_replicas": self.stream.replicas,
        });
        for (key, value) in more.as_object().into_iter().flatten() {
            config[key] = value.clone();
        }
        self.ask(&format!("$JS.API.STREAM.CREATE.{name}"), &config)?;
        self.made.push(name.to_owned());
        if self.stream.replicas > 1 { self.settle(name) } else { Ok(()) }
    }

    /// Waits until a replicated stream has the leader that was asked for, and all servers know where that is.
    fn settle(&mut self, name: &str) -> Outcome<()> {
        let begin = Instant::now();
        while begin.elapsed() < PATIENCE {
            std::thread::sleep(SETTLING);
            let info = self.ask(&format!("$JS.API.STREAM.INFO.{name}"), &json!({})).unwrap_or_default();
            match (info["cluster"]["leader"].as_str(), &self.stream.leader) {
                (None, _) => {}
                (Some(leader), Some(wanted)) if leader != wanted => {
                    let request = json!({ "placement": { "preferred": wanted } }).to_string();
                    self.trial.fleet.request(
                        0,
                        &format!("$JS.API.STREAM.LEADER.STEPDOWN.{name}"),
                        request.as_bytes(),
                    )?;
                }
                (Some(_), _) => return Ok(()),
            }
        }
        Err(Failure::new(format!("the stream {name} does not get its leader")))
    }

    fn make_consumer(&mut self, name: &str, config: &Value) -> Outcome<()> {
        let request = json!({ "stream_name": STREAM, "config": config, "action": "" });
        self.ask(&format!("$JS.API.CONSUMER.CREATE.{STREAM}.{name}"), &request).map(drop)
    }

    fn ask(&mut self, subject: &str, request: &Value) -> Outcome<Value> {
        let answer = self.trial.fleet.request(0, subject, request.to_string().as_bytes())?;
        let answer: Value = serde_json::from_slice(&answer).map_err(|_| {
            Failure::new(format!(
                "JetStream is off, start the server with -js (--embedded-args=-js): {}",
                String::from_utf8_lossy(&answer).trim()
            ))
        })?;
        match answer["error"]["description"].as_str() {
            Some(error) => Err(Failure::new(format!("JetStream refuses {subject}: {error}"))),
            None => Ok(answer),
        }
    }

    /// Deletes what the run has made.
    fn end(&mut self) -> Outcome<()> {
        while let Some(name) = self.made.pop() {
            self.trial.fleet.request(0, &format!("$JS.API.STREAM.DELETE.{name}"), b"")?;
        }
        Ok(())
    }
}
