//! An application that stays connected and repeats nothing: it publishes and gets on a schedule, watches, and works.

use std::cell::Cell;
use std::collections::HashSet;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::cluster::Cluster;
use crate::connection::{Connection, Inbox, Message};
use crate::failure::Outcome;

/// Between two publishes, and two gets.
const INTERVAL: Duration = Duration::from_millis(2);
const WORKERS: usize = 4;
const BATCH: u32 = 10;
const PULL_EXPIRY: Duration = Duration::from_secs(1);
/// A worker that hears nothing for so long has stalled, and asks again. The last answers are awaited for as long.
pub(super) const SILENCE: Duration = Duration::from_millis(1500);
/// No job comes again because of it.
const ACK_WAIT: Duration = Duration::from_secs(3600);

/// What the application has noticed.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) requests: u64,
    pub(super) failed_requests: u64,
    pub(super) repeated_jobs: u64,
    /// They were stored, and come only after their `ack_wait`.
    pub(super) delayed_jobs: u64,
    pub(super) stalled_workers: u64,
    /// Changes at which a client library would have made its watcher anew.
    pub(super) reset_watchers: u64,
    /// For each change, the longest time without an acknowledged publish or without a job.
    pub(super) pauses: Vec<Duration>,
    pub(super) longest_ping: Duration,
}

/// The application during one change.
pub(super) struct Load<'a> {
    connection: Connection,
    /// Tells its subjects and consumers from those of other changes.
    name: String,
    workers: Vec<Worker>,
    watcher: Inbox,
    /// The number of its last delivery; `None` after a jump.
    watched: Option<u64>,
    unanswered: HashSet<u64>,
    stored: HashSet<u64>,
    jobs: HashSet<u64>,
    /// When the last publish was acknowledged, and the last job came.
    progress: [Instant; 2],
    pause: Duration,
    tally: &'a mut Tally,
}

struct Worker {
    inbox: Inbox,
    /// Of its pull request.
    left: u32,
    heard: Instant,
}

impl<'a> Load<'a> {
    pub(super) async fn connect(cluster: &Cluster, server: usize, tally: &'a mut Tally) -> Outcome<Self> {
        let (mut connection, name) = (Connection::open(cluster.url(server)).await?, fastrand::u64(..).to_string());
        let worker = |_| Worker { inbox: connection.subscribe(), left: 0, heard: Instant::now() };
        let (workers, watcher) = ((0..WORKERS).map(worker).collect(), connection.subscribe());
        connection.flush().await?;
        let of_workers = json!({"durable_name": name, "ack_policy": "explicit", "ack_wait": ACK_WAIT.as_nanos(), "max_ack_pending": -1});
        let of_watcher =
            json!({"ack_policy": "none", "deliver_subject": watcher.subject, "mem_storage": true, "num_replicas": 1});
        for (consumer, mut config) in [(name.clone(), of_workers), (format!("{name}-watcher"), of_watcher)] {
            (config["filter_subject"], config["deliver_policy"]) = (format!("S.{name}.*").into(), "new".into());
            let request = json!({"stream_name": "S", "config": config});
            cluster.insist(&format!("CONSUMER.CREATE.S.{consumer}"), &request, |_| Some(())).await?;
        }
        cluster.await_health().await?;
        let (unanswered, stored, jobs, pause) = Default::default();
        let progress = [Instant::now(); 2];
        Ok(Self {
            connection,
            name,
            workers,
            watcher,
            watched: Some(0),
            unanswered,
            stored,
            jobs,
            progress,
            pause,
            tally,
        })
    }

    /// Works until `is_over` is set, and adds what it has noticed to the tally.
    pub(super) async fn run(mut self, is_over: &Cell<bool>) -> Outcome<()> {
        let mut due = Instant::now();
        self.progress = [due; 2];
        while !is_over.get() {
            self.request(&format!("S.{}.{}", self.name, self.tally.requests), b"job");
            self.request("$JS.API.DIRECT.GET.S.S.key.0", b"");
            due += INTERVAL;
            self.receive_until(due).await?;
        }
        let end = Instant::now() + SILENCE;
        let is_watched = |load: &Self| load.watched.map(|count| count >= load.stored.len() as u64);
        while Instant::now() < end
            && (!self.unanswered.is_empty() || !self.stored.is_subset(&self.jobs) || is_watched(&self) == Some(false))
        {
            self.receive_until(Instant::now() + INTERVAL).await?;
        }
        self.tally.failed_requests += self.unanswered.len() as u64;
        self.tally.delayed_jobs += self.stored.difference(&self.jobs).count() as u64;
        self.tally.reset_watchers += u64::from(is_watched(&self) != Some(true));
        // A pause may have lasted to the end.
        self.tally.pauses.push(self.progress.iter().map(|last| due - *last).fold(self.pause, Duration::max));
        self.connection.publish(&format!("$JS.API.CONSUMER.DELETE.S.{}", self.name), Some(&self.watcher), "", b"");
        self.connection.flush().await
    }

    fn request(&mut self, subject: &str, payload: &[u8]) {
        let inbox = self.connection.reply_inbox();
        self.connection.publish(subject, Some(&inbox), "", payload);
        self.unanswered.insert(inbox.number);
        self.tally.requests += 1;
    }

    async fn receive_until(&mut self, end: Instant) -> Outcome<()> {
        for worker in self.workers.iter_mut().filter(|worker| worker.left == 0 || worker.heard.elapsed() > SILENCE) {
            self.tally.stalled_workers += u64::from(worker.left > 0);
            (worker.left, worker.heard) = (BATCH, Instant::now());
            let pull = json!({"batch": BATCH, "expires": PULL_EXPIRY.as_nanos()}).to_string();
            let subject = format!("$JS.API.CONSUMER.MSG.NEXT.S.{}", self.name);
            self.connection.publish(&subject, Some(&worker.inbox), "", pull.as_bytes());
        }
        while let Some(message) = self.connection.receive_any(end - Instant::now()).await? {
            self.take(&message);
        }
        Ok(())
    }

    fn take(&mut self, message: &Message) {
        // The subject for the acknowledgement ends with the numbers in the stream and of the delivery, and two more.
        let [seq, delivery] = [3, 2].map(|place| message.reply.rsplit('.').nth(place)?.parse::<u64>().ok());
        if message.inbox == self.watcher.number {
            self.watched = self.watched.map(|last| last + 1).filter(|next| Some(*next) == delivery);
        } else if let Some(worker) = self.workers.iter_mut().find(|worker| worker.inbox.number == message.inbox) {
            (worker.left, worker.heard) = (seq.map_or(0, |_| worker.left.saturating_sub(1)), Instant::now());
            if let Some(seq) = seq {
                self.tally.repeated_jobs += u64::from(!self.jobs.insert(seq));
                self.request(&message.reply, b"+ACK");
                self.note_progress(1);
            }
        } else if self.unanswered.remove(&message.inbox) {
            let answer = message.json().unwrap_or_default();
            if message.status().is_some() || !answer["error"].is_null() {
                self.tally.failed_requests += 1;
            } else if let Some(seq) = answer["seq"].as_u64() {
                self.stored.insert(seq);
                self.note_progress(0);
            }
        }
    }

    fn note_progress(&mut self, kind: usize) {
        self.pause = self.pause.max(std::mem::replace(&mut self.progress[kind], Instant::now()).elapsed());
    }
}
