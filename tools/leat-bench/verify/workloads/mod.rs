//! What clients do. Each workload has one stream, whose settings the seed chooses, and a few clients that race on it.
//!
//! Workloads only act. Whether the answers are right is decided afterwards, from the history.

mod consumers;
pub(super) mod jobs;
mod kv;
mod limits;
mod log;
mod objects;
mod rollups;

use std::rc::Rc;

use fastrand::Rng;
use leat::verify::{Filter, Publish, Subject};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::args::Workload;
use super::client::Client;
use super::stream::{Storage, Stream};
use super::target::Ambush;
use crate::failure::Outcome;

/// Subjects that the clients of a stream share: few, so that they meet.
const SUBJECTS: Subject = 6;

impl Workload {
    /// Chooses the settings of its stream.
    pub(super) fn settings(self, storage: Storage, rng: &mut Rng) -> Value {
        match self {
            Workload::Kv => kv::settings(rng),
            Workload::Objects => json!({"allow_rollup_hdrs": true, "discard": "new"}),
            Workload::Log => json!({"allow_atomic": storage != Storage::Async}),
            Workload::Limits => limits::settings(rng),
            Workload::Rollups => json!({"allow_rollup_hdrs": true}),
            Workload::Queue | Workload::Jobs => json!({"retention": "workqueue"}),
            Workload::Interest => json!({"retention": "interest"}),
            Workload::Copies => json!({"retention": rng.choice(["limits", "workqueue", "interest"])}),
            Workload::Mqtt => unreachable!("it has no stream"),
        }
    }

    /// The kill that its clients can aim.
    pub(super) fn ambush(self) -> Option<Ambush> {
        match self {
            Workload::Log => Some(Ambush::Batch),
            Workload::Rollups => Some(Ambush::Rollup),
            _ => None,
        }
    }
}

/// Starts the clients of a stream. They end after `is_busy` is cleared.
pub(super) fn start(stream: &Rc<Stream>, rng: &mut Rng, tasks: &mut JoinSet<()>) {
    let crew = &mut Crew { stream, rng, tasks };
    match stream.workload {
        Workload::Kv => kv::start(crew),
        Workload::Objects => objects::start(crew),
        Workload::Log => log::start(crew),
        Workload::Limits => limits::start(crew),
        Workload::Rollups => rollups::start(crew),
        Workload::Queue => consumers::start(crew, consumers::Filters::Disjoint),
        Workload::Interest => consumers::start(crew, consumers::Filters::Overlapping),
        Workload::Jobs => jobs::start(crew),
        Workload::Copies => crew.add(3, 20, publish_several),
        Workload::Mqtt => unreachable!("it has no stream"),
    }
}

/// The clients of one stream.
struct Crew<'a> {
    stream: &'a Rc<Stream>,
    rng: &'a mut Rng,
    tasks: &'a mut JoinSet<()>,
}

impl Crew<'_> {
    /// Adds so many clients that repeat a step, with pauses of up to so many milliseconds.
    fn add(
        &mut self,
        count: usize,
        pause_ms: u64,
        step: impl AsyncFnMut(&mut Client) -> Outcome<()> + Clone + 'static,
    ) {
        for _ in 0..count {
            self.tasks.spawn_local(Client::new(self.stream, self.rng).repeat(pause_ms, step.clone()));
        }
    }
}

/// A plain message for one of the shared subjects: mostly small, sometimes of several kilobytes.
fn message(rng: &mut Rng) -> Publish {
    let padding_bytes = if rng.u8(..20) == 0 { rng.usize(..20_000) } else { rng.usize(..200) };
    Publish { subject: rng.u32(..SUBJECTS), padding_bytes, ..Publish::default() }
}

fn one_or_all(rng: &mut Rng) -> Filter {
    if rng.bool() { Filter::All } else { Filter::one(rng.u32(..SUBJECTS)) }
}

/// At least one of these subjects.
fn some_of(subjects: std::ops::Range<Subject>, rng: &mut Rng) -> Filter {
    let certain = rng.u32(subjects.clone());
    Filter::Only(subjects.filter(|subject| *subject == certain || rng.bool()).collect())
}

/// Sends a few messages without waiting for one answer before the next.
async fn publish_several(client: &mut Client) -> Outcome<()> {
    let messages: Vec<Publish> = (0..client.rng.u8(1..6)).map(|_| message(&mut client.rng)).collect();
    let sent: Vec<_> = messages.into_iter().map(|message| client.send(message)).collect();
    client.answers(&sent).await
}

/// Reads in any way, near the end of the stream, where the races are, or anywhere, where data is cold.
async fn read(client: &mut Client) -> Outcome<()> {
    let end = client.info().await?.saturating_add(3);
    for _ in 0..4 {
        let rng = &mut client.rng;
        let seq = if rng.bool() { rng.u64(1..end) } else { end.saturating_sub(rng.u64(..30)).max(1) };
        let (subject, filter, count) = (rng.u32(..SUBJECTS), one_or_all(rng), rng.u64(1..20));
        match rng.u8(..6) {
            0 | 1 => client.at(seq).await?,
            2 | 3 => drop(client.next(filter, seq, count).await?),
            4 => drop(client.last(subject).await?),
            _ => client.multi_get(filter).await?,
        }
    }
    Ok(())
}
