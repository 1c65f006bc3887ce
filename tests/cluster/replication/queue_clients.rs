//! Workers with unchanged client libraries get the jobs of a key one at a time and in order, and each job ends acknowledged
//! or among the dead letters, while servers are killed. `LEAT_TEST_KILLS` says how often.
//!
//! A job's text is its plan: what to do at its first delivery, at the second, and so on; the last step repeats. The
//! workers of a language share one log. They write `took` when a job arrives, work for a moment, and write the step before
//! they carry it out. Each line goes on with the job's number in the stream and with that of the delivery.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_nats::jetstream::consumer::PullConsumer;
use async_nats::jetstream::{self, AckKind, Message};
use futures_util::StreamExt as _;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{create, info};
use crate::support::cluster::{Cluster, ELECTION};
use crate::support::node_scripts::node_script;
use crate::support::python_scripts::python_script;
use crate::support::scripts::KillOnDrop;
use crate::support::{run, skip_on_peer, wait_until};

const WORKERS: usize = 5;
const KEYS: usize = 60;
const JOBS_PER_KILL: usize = 200;
/// Each twice among these jobs; all others are acknowledged at once.
const PLANS: [&str; 8] = ["nak ack", "nak nak ack", "drop ack", "term", "nak term", "drop term", "nak", "nak nak drop"];

#[test]
fn python() {
    play(|urls, log| log.follow(python_script("workers.py", "workers", urls)));
}

#[test]
fn node() {
    play(|urls, log| log.follow(node_script("workers.mjs", "workers", urls)));
}

#[test]
fn rust() {
    play(|urls, log| {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime starts");
        (0..WORKERS).for_each(|_| drop(runtime.spawn(worker(urls.to_owned(), log.clone()))));
        runtime
    });
}

async fn worker(urls: String, log: Log) {
    let options = async_nats::ConnectOptions::new().reconnect_delay_callback(|_| Duration::from_millis(20));
    let client = options.connect(urls.split(',').collect::<Vec<_>>()).await.expect("a server is up");
    let context = jetstream::new(client);
    let consumer: PullConsumer = loop {
        match context.get_consumer_from_stream("workers", "JOBS").await {
            Ok(consumer) => break consumer,
            Err(_) => sleep(Duration::from_millis(10)).await,
        }
    };
    loop {
        if let Ok(mut jobs) = consumer.batch().max_messages(4).expires(Duration::from_millis(500)).messages().await {
            while let Some(Ok(job)) = jobs.next().await {
                tokio::spawn(work(job, log.clone()));
            }
        }
        sleep(Duration::from_millis(1)).await;
    }
}

async fn work(job: Message, log: Log) {
    let info = job.info().expect("it is a delivery");
    let write = |what: &str| log.write(&format!("{what} {} {}", info.stream_sequence, info.consumer_sequence));
    write("took");
    sleep(Duration::from_millis(5)).await;
    let plan = str::from_utf8(&job.payload).expect("a plan is text");
    let step = plan.split(' ').take(info.delivered as usize).last().expect("a plan has a step");
    write(step);
    let kind = match step {
        "ack" => AckKind::Ack,
        "nak" => AckKind::Nak(None),
        "term" => AckKind::Term,
        _ => return,
    };
    // What is lost is delivered again.
    let _ = job.ack_with(kind).await;
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<Event>>>);

#[derive(Debug)]
struct Event {
    what: String,
    seq: u64,
    delivery: u64,
    /// No earlier than it happened.
    time: Timestamp,
}

impl Log {
    fn events(&self) -> MutexGuard<'_, Vec<Event>> {
        self.0.lock().expect("no writer has panicked")
    }

    fn write(&self, line: &str) {
        let [what, seq, delivery] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("a worker says {line:?}") };
        let [seq, delivery] = [seq, delivery].map(|number| number.parse().expect("a number"));
        self.events().push(Event { what: what.to_owned(), seq, delivery, time: Timestamp::now() });
    }

    /// Starts a script, and logs what it prints.
    fn follow(self, mut script: Command) -> KillOnDrop {
        let mut child = script.stdout(Stdio::piped()).spawn().expect("the client runtime should start");
        let lines = BufReader::new(child.stdout.take().expect("standard output is piped")).lines();
        std::thread::spawn(move || lines.map_while(Result::ok).for_each(|line| self.write(&line)));
        KillOnDrop(child)
    }

    /// Waits until the workers have logged so much more.
    fn await_more(&self, count: usize) {
        let wanted = self.events().len() + count;
        wait_until("the workers go on", ELECTION, || self.events().len() >= wanted);
    }
}

struct Job {
    key: usize,
    plan: &'static str,
}

/// The workers run for as long as the value of `start` lives.
fn play<Workers>(start: impl FnOnce(&str, Log) -> Workers) {
    skip_on_peer("it has neither order per key nor dead letters");
    let kills = std::env::var("LEAT_TEST_KILLS").map_or(3, |kills| kills.parse().expect("LEAT_TEST_KILLS is a number"));
    let mut cluster = start_with_queue();
    let (log, mut jobs) = (Log::default(), BTreeMap::new());
    let _workers = start(&cluster.urls(), log.clone());
    for round in 0..kills {
        let victims = match round % 4 {
            0 => vec![cluster.await_leader("JOBS")],
            1 => vec![cluster.await_leader("FAILED")],
            2 => cluster.up(),
            _ => vec![fastrand::usize(..3)],
        };
        let mut plans = Vec::from_iter(PLANS.iter().chain(&PLANS).copied());
        plans.resize(JOBS_PER_KILL, "ack");
        fastrand::shuffle(&mut plans);
        let batch = Vec::from_iter(plans.into_iter().enumerate().map(|(number, plan)| {
            let key = fastrand::usize(..KEYS);
            (format!("JOBS.{key}.{number}"), format!("Nats-Msg-Id: {round}.{number}"), Job { key, plan })
        }));
        let mut caller = cluster.caller(round % 3);
        batch.iter().for_each(|(subject, id, job)| drop(caller.send(subject, &[id], job.plan)));
        log.await_more(fastrand::usize(1..JOBS_PER_KILL));

        victims.iter().for_each(|&victim| cluster.kill(victim));
        // Only as many come back at once as a majority needs.
        victims[1..].iter().for_each(|&victim| cluster.restart(victim));
        let mut caller = cluster.caller(cluster.await_leader("JOBS"));
        for (subject, id, job) in batch {
            let ack = caller.insist(&subject, &[&id], job.plan);
            jobs.insert(ack["seq"].as_u64().filter(|&seq| seq > 0).unwrap_or_else(|| panic!("{ack}")), job);
        }
        cluster.restart(victims[0]);
        cluster.await_healthy();
    }
    let mut caller = cluster.caller(0);
    wait_until("the queue is empty", ELECTION, || info(&mut caller, "JOBS")["state"]["messages"] == 0);
    assert_eq!(jobs.len(), kills * JOBS_PER_KILL);

    let dead = dead_letters(&cluster);
    let is_settled = |events: &[Event]| {
        let acknowledged: HashSet<_> =
            events.iter().filter(|event| event.what == "ack").map(|event| event.seq).collect();
        jobs.keys().all(|seq| acknowledged.contains(seq) || dead.contains_key(seq))
    };
    // The last lines of a script may still be in its pipe.
    wait_until("each job is acknowledged or a dead letter", ELECTION, || is_settled(&log.events()));
    let late = check_order(&jobs, &log.events(), &dead);
    let deliveries = log.events().iter().filter(|event| event.what == "took").count();
    println!("{kills} kills, {} jobs, {deliveries} deliveries ({late} late), {} dead letters", jobs.len(), dead.len());
}

fn start_with_queue() -> Cluster {
    let cluster = Cluster::start(&[2, 1, 1]);
    let mut caller = cluster.caller(0);
    create(&mut caller, "FAILED", &json!({"metadata": {"leat.dead_letters": "true"}}));
    create(&mut caller, "JOBS", &json!({"retention": "workqueue"}));
    let config = json!({
        "durable_name": "workers", "ack_policy": "explicit", "ack_wait": 500_000_000, "max_deliver": 3,
        "metadata": {"leat.order_by": "token:2", "leat.dead_letter": "FAILED"},
    });
    caller.expect("CONSUMER.CREATE.JOBS.workers", &json!({"stream_name": "JOBS", "config": config}));
    cluster.make_leader("FAILED", (cluster.await_current("JOBS") + 1) % 3);
    cluster
}

/// When each dead letter was stored, by the number of its job.
fn dead_letters(cluster: &Cluster) -> HashMap<u64, Timestamp> {
    let listed = run(&["redrive", "list", "FAILED", "--json", "--server", &cluster.urls()]);
    assert_eq!(listed.code, Some(0), "{}", listed.stderr);
    let mut dead = HashMap::new();
    for line in listed.stdout.lines() {
        let letter: Value = serde_json::from_str(line).expect("a line of JSON");
        let time = letter["time"].as_str().and_then(|time| time.parse().ok()).expect("a time");
        assert!(letter["reason"] == "term" || letter["deliveries"] == 3, "given up early: {letter}");
        assert!(dead.insert(letter["origin_seq"].as_u64().expect("a number"), time).is_none(), "twice: {letter}");
    }
    dead
}

/// Returns how many deliveries were late: sent in order, but taken after their time was up and their key had gone on.
fn check_order(jobs: &BTreeMap<u64, Job>, events: &[Event], dead: &HashMap<u64, Timestamp>) -> usize {
    let (mut last_of_key, mut predecessors) = (HashMap::new(), HashMap::new());
    for (&seq, job) in jobs {
        predecessors.extend(last_of_key.insert(job.key, seq).map(|before| (seq, before)));
    }
    let (mut acknowledged, mut newest, mut late) = (HashSet::new(), HashMap::<_, &Event>::new(), 0);
    for event in events {
        let key = jobs[&event.seq].key;
        let history = || {
            let near = |other: &&Event| jobs[&other.seq].key == key && other.seq.abs_diff(event.seq) < 1000;
            events.iter().filter(near).map(|other| format!("\n{other:?}")).collect::<String>()
        };
        if event.what == "ack" {
            acknowledged.insert(event.seq);
        }
        if event.what != "took" {
            continue;
        }
        if let Some(before) = predecessors.get(&event.seq) {
            let is_settled = acknowledged.contains(before) || dead.get(before).is_some_and(|time| *time <= event.time);
            assert!(is_settled, "{event:?} before {before} is settled, dead at {:?}:{}", dead.get(before), history());
        }
        let newest = newest.entry(key).or_insert(event);
        if event.seq < newest.seq {
            assert!(event.delivery < newest.delivery, "{event:?} after {newest:?}:{}", history());
            late += 1;
        } else if event.seq > newest.seq {
            *newest = event;
        }
    }
    late
}
