//! `leat store import`: streams of a stopped nats-server come into a store, or channels of nats-streaming-server
//! ([`channels`]).
//!
//! ```text
//! directory of nats-server                        a server of this program, for as long as it takes
//!   found     which streams there are
//!   stream    what is in one  ── archive ──>        $JS.API.STREAM.RESTORE
//!     index     what its last stop has noted      broker  starts and ends it
//!     blocks    records of messages               client  speaks to it
//!     consumers
//! ```
//!
//! So a stream comes in as it does from a client with a snapshot, and is checked in the same way. Nothing is ever
//! written to the directory of nats-server. What is damaged there is told with its place, and the rest is taken.

mod batch;
mod blocks;
mod broker;
mod channel_files;
mod channels;
mod cipher;
mod client;
mod consumers;
mod found;
#[cfg(test)]
mod fuzz;
mod lock;
mod packed;
mod schedules;
mod stream;
#[cfg(test)]
mod tests;

use std::io::{self, Write};
use std::path::Path;
use std::sync::mpsc;
use std::thread;

use serde::Deserialize;
use serde_json::json;

use self::broker::Broker;
use self::client::Client;
use self::consumers::Consumer;
use self::found::Found;
use self::stream::{Damages, Stored};
use super::describe::count;
use super::directory::{StoreDirectory, Unusable};
use crate::config::DEFAULT_ACCOUNT;

/// Chunks that wait for their way.
const CHUNKS_WAITING: usize = 8;

/// Takes all streams of nats-server in `from` into the store `to`, and tells of each. Returns whether all of all came.
///
/// # Errors
/// There are no streams, or no store; or `out` cannot be written.
pub(super) fn import(from: &Path, to: &Path, out: &mut impl Write) -> Result<bool, Failure> {
    if channels::is_here(from) {
        return channels::import(from, to, out);
    }
    let mut found = found::streams(from).map_err(|error| Unusable::Unreadable(from.to_owned(), error))?;
    found.iter_mut().for_each(|stream| stream.keys.extend(super::directory::key_of_environment()));
    if found.is_empty() {
        return Err(Failure::Other(format!(
            "{}: there are no streams of nats-server and no channels of nats-streaming-server in this directory",
            from.display()
        )));
    }
    if let Err(in_use @ Unusable::InUse(..)) = StoreDirectory::open(to) {
        return Err(in_use.into());
    }
    lock::check_jetstream(from).map_err(Failure::Other)?;
    // The default account has streams only where there is no other one.
    let (of_default, of_others): (Vec<Found>, Vec<Found>) =
        found.into_iter().partition(|stream| stream.account == DEFAULT_ACCOUNT);
    let mut is_whole = true;
    for streams in [of_default, of_others].iter().filter(|streams| !streams.is_empty()) {
        let broker = Broker::start(to, streams.iter().map(|stream| &*stream.account)).map_err(Failure::Other)?;
        for stream in streams {
            is_whole &= tell(&take(&broker, stream), stream, out)?;
        }
        broker.stop().map_err(Failure::Other)?;
    }
    Ok(is_whole)
}

/// Why nothing, or no more, is taken.
pub(super) enum Failure {
    Unusable(Unusable),
    Other(String),
    Output(io::Error),
}

impl From<Unusable> for Failure {
    fn from(why: Unusable) -> Self {
        Self::Unusable(why)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Output(error)
    }
}

/// What has become of a stream.
struct Taken {
    /// Messages and consumers that the store has now, or why it has not got the stream.
    outcome: Result<(u64, u64), String>,
    /// Messages that were sent.
    sent: u64,
    damages: Damages,
    /// What is other than it was.
    changes: Vec<String>,
}

/// Returns whether all of the stream has come.
fn tell(taken: &Taken, stream: &Found, out: &mut impl Write) -> io::Result<bool> {
    let Taken { outcome, sent, damages, changes } = taken;
    for damage in damages.lines() {
        writeln!(out, "damage: {damage}")?;
    }
    match outcome {
        Ok((messages, consumers)) => {
            write!(out, "{stream}: {}, {}", count(*messages, "message"), count(*consumers, "consumer"))?;
            if let Some(gone @ 1..) = sent.checked_sub(*messages) {
                write!(out, "; {gone} more had expired or were beyond its limits")?;
            }
            writeln!(out)?;
        }
        Err(why) => writeln!(out, "{stream}: left out: {why}")?,
    }
    for change in changes {
        writeln!(out, "note: {stream}: {change}")?;
    }
    out.flush()?;
    Ok(outcome.is_ok() && damages.is_empty())
}

fn take(broker: &Broker, found: &Found) -> Taken {
    let mut damages = Damages::default();
    let mut taken = Taken { outcome: Ok((0, 0)), sent: 0, damages: Damages::default(), changes: Vec::new() };
    taken.outcome = Stored::open(found, &mut damages).and_then(|mut stored| {
        taken.changes = stored.single_replica();
        let mut client = broker.connect(&found.account).map_err(|error| lost(&error))?;
        let (outcome, sent) = send(&mut client, &stored, &mut damages);
        taken.sent = sent;
        let (messages, mut consumers) = outcome?;
        for consumer in stored.new_consumers() {
            match begin(&mut client, &stored.config.name, consumer) {
                Ok(()) => consumers += 1,
                Err(why) => damages.add(&found.path, format_args!("consumer {} is left out: {why}", consumer.name)),
            }
        }
        Ok((messages, consumers))
    });
    taken.damages = damages;
    taken
}

fn lost(error: &io::Error) -> String {
    format!("the server that takes it does not answer: {error}")
}

#[derive(Deserialize)]
struct Answer {
    error: Option<AnswerError>,
    #[serde(default)]
    deliver_subject: String,
    #[serde(default)]
    state: State,
}

#[derive(Deserialize)]
struct AnswerError {
    description: String,
}

#[derive(Default, Deserialize)]
struct State {
    #[serde(default)]
    messages: u64,
    #[serde(default)]
    consumer_count: u64,
}

fn read(answer: &[u8]) -> Result<Answer, String> {
    let answer: Answer =
        serde_json::from_slice(answer).map_err(|error| format!("an answer makes no sense: {error}"))?;
    match answer.error {
        Some(error) => Err(error.description),
        None => Ok(answer),
    }
}

/// Has a consumer begin where its configuration says.
fn begin(client: &mut Client, stream: &str, consumer: &Consumer) -> Result<(), String> {
    let request = json!({ "stream_name": stream, "config": consumer.config }).to_string();
    let answer = client.ask(&format!("$JS.API.CONSUMER.CREATE.{stream}.{}", consumer.name), request.as_bytes());
    read(&answer.map_err(|error| lost(&error))?).map(drop)
}

/// Sends a stream. Returns what the store has of it, or why it has not got it, and how many messages were sent.
fn send(client: &mut Client, stored: &Stored, damages: &mut Damages) -> (Result<(u64, u64), String>, u64) {
    let request = json!({ "config": stored.config }).to_string();
    let begun = client.ask(&format!("$JS.API.STREAM.RESTORE.{}", stored.config.name), request.as_bytes());
    let to = match begun.map_err(|error| lost(&error)).and_then(|answer| read(&answer)) {
        Ok(answer) => answer.deliver_subject,
        Err(why) => return (Err(why), 0),
    };
    thread::scope(|scope| {
        let (sender, chunks) = mpsc::sync_channel(CHUNKS_WAITING);
        let reader = scope.spawn(move || stored.archive(damages, &mut |chunk| sender.send(chunk).is_ok()));
        // The channel goes with this closure, so that the other thread ends too if this one has failed.
        let send_all = move || {
            for chunk in chunks {
                if let Some(refusal) = client.send(&to, &chunk).map_err(|error| lost(&error))? {
                    return read(&refusal);
                }
            }
            read(&client.finish(&to).map_err(|error| lost(&error))?)
        };
        let outcome = send_all().map(|answer| (answer.state.messages, answer.state.consumer_count));
        let sent = reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        (outcome, sent)
    })
}
