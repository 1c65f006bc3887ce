//! The five streams in which nats-server keeps MQTT are moved as one, [`STREAM`], by a [`Conversion`].
//!
//! No copy is made in advance: the switch does it all, in one restore.
//!
//! | Step | Origin | Leat |
//! |---|---|---|
//! | begin | | a restore takes the name, so that no device makes an empty store |
//! | close | sessions and publishes at QoS 2 are fenced: no device connects, and no exchange begins | |
//! | drain | exchanges end; consumers are paused, and acknowledge what they have | |
//! | fence | the other streams are fenced: no publish is acknowledged | |
//! | convert | is read | gets the archive |
//!
//! The store counts as created with the origin's stream of sessions, by which a later run knows it.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::plan::Stage;
use super::starts::Starts;
use super::switch::{barrier, release};
use super::{Migration, consumers, say};
use crate::cli::converted;
use crate::cli::remote::api::{StoredMessage, StreamInfo};
use crate::cli::remote::client::Client;
use crate::cli::remote::error::{Cause, Error, Result, retry};
use crate::cli::remote::reader::Reader;
use crate::cli::remote::restore::Restore;
use crate::cli::store_tool::describe::count;
use crate::config::listeners::mqtt::MqttSettings;
use crate::jetstream::conversion::{Conversion, Part, Position, Summary};
use crate::wire::mqtt::link::STREAM;
use crate::wire::mqtt::stream;
use crate::wire::s2;

/// Leat gives up a restore of which it hears nothing for five seconds.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// A chunk is not sent twice, so it may take long.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);
/// Of the messages that wait for their PUBREL, which are in memory.
const HELD_BYTES_MAX: u64 = 256 << 20;
const IN_THE_WAY: &str =
    "Leat has sessions of its own, and nothing is merged: disconnect its devices, and delete that stream";
pub(super) const OF_LEAT: &str = "the origin keeps sessions in it, which only a backup and a restore bring along";

pub(super) struct MqttPlan {
    /// Those that the origin has. That of the sessions is the first.
    streams: Vec<(Part, StreamInfo)>,
    replicas: i64,
    stage: Stage,
    pub(super) obstacles: Vec<&'static str>,
}

/// Puts [`STREAM`] in the place of the five among the names of the origin's streams. Returns whether it has: without the
/// sessions the others are ordinary streams, since their messages would be dropped.
pub(super) fn join(names: &mut Vec<String>) -> bool {
    let has_sessions = names.iter().any(|name| name == Part::Sessions.stream());
    if has_sessions {
        names.retain(|name| Part::of(name).is_none() && name != STREAM);
        names.push(STREAM.to_owned());
    }
    has_sessions
}

impl Migration<'_> {
    pub(super) async fn plan_mqtt(&self) -> Result<MqttPlan> {
        let sessions = self.origin.stream(Part::Sessions.stream()).await?;
        let stage = match self.target.find_stream(STREAM).await? {
            None if sessions.is_fenced() => Stage::Fenced,
            None => Stage::New,
            Some(store) if store.created == sessions.created && sessions.is_fenced() => Stage::Switched,
            Some(_) => Stage::Conflict,
        };
        let is_alone = self.target.info().cluster.is_empty();
        let by_default = sessions.config["num_replicas"].as_i64().filter(|_| !is_alone);
        let replicas = self.arguments.replicas.or(by_default).unwrap_or(1);
        let mut streams = vec![(Part::Sessions, sessions)];
        for part in Part::ALL.into_iter().filter(|part| *part != Part::Sessions) {
            streams.extend(self.origin.find_stream(part.stream()).await?.map(|stream| (part, stream)));
        }
        let is_due = matches!(stage, Stage::New | Stage::Fenced);
        let obstacles = [
            (stage == Stage::Conflict, IN_THE_WAY),
            (is_due && self.origin.find_stream(STREAM).await?.is_some(), OF_LEAT),
            (is_due && replicas > 1 && is_alone, "Leat is no cluster, so its streams have one replica"),
        ];
        let obstacles = obstacles.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text).collect();
        Ok(MqttPlan { streams, replicas, stage, obstacles })
    }

    pub(super) async fn switch_mqtt(&self, plan: &MqttPlan) -> Result<()> {
        if plan.stage == Stage::Switched {
            return Ok(());
        }
        let restore = retry(async |limit| match self.target.find_stream(STREAM).await? {
            Some(_) => Err(IN_THE_WAY.into()),
            None => Restore::begin(&self.target, STREAM, &stream::config(plan.replicas, false), limit).await,
        });
        let (mut restore, begun, (sender, frames)) = (restore.await?, Instant::now(), mpsc::channel(1));
        // Neither is dropped for the other's failure: a fence that is given up may still be set.
        let (sent, summary) = tokio::join!(upload(&mut restore, frames), self.convert(plan, sender));
        let summary = match sent.and(summary) {
            Ok(summary) => summary,
            Err(error) => {
                restore.cancel().await;
                return Err(self.give_back_mqtt(plan, error).await);
            }
        };
        match restore.end(CHUNK_TIMEOUT).await {
            Ok(()) => {}
            Err(error)
                if matches!(error.cause, Cause::Refused(_) | Cause::Cancelled)
                    && self.target.find_stream(STREAM).await?.is_none() =>
            {
                return Err(self.give_back_mqtt(plan, error).await);
            }
            Err(error) => return Err(format!("{error}. Whether Leat has taken over is open: run switch again").into()),
        }
        let (contents, pause) = (converted::contents(&summary), begun.elapsed().as_millis());
        say(format_args!("{STREAM}: switched in {pause} ms, with {contents}"));
        let notes = [converted::left_out(&summary), converted::broken_exchanges(&summary)];
        notes.into_iter().flatten().for_each(|note| say(format_args!("{STREAM}: {note}")));
        say(format_args!("{STREAM}: move the devices to Leat now; the origin serves them no more"));
        Ok(())
    }

    pub(super) async fn cancel_mqtt(&self, plan: &MqttPlan) -> Result<()> {
        if plan.stage != Stage::Switched && self.release_mqtt(plan).await? {
            say(format_args!("{STREAM}: given back to the origin"));
        }
        Ok(())
    }

    /// The sessions come last, since they let devices in and show the stage.
    async fn release_mqtt(&self, plan: &MqttPlan) -> Result<bool> {
        let mut has_changed = false;
        for (part, _) in plan.streams.iter().rev() {
            has_changed |= release(&self.origin, part.stream()).await?;
        }
        Ok(has_changed)
    }

    async fn give_back_mqtt(&self, plan: &MqttPlan, error: Error) -> Error {
        match self.release_mqtt(plan).await {
            Ok(_) => format!("{error}. It stays with the origin").into(),
            Err(second) => {
                format!("{error}. It was not given back to the origin ({second}): run switch or cancel").into()
            }
        }
    }

    /// Brings the origin to rest, and hands on the archive in whole frames.
    async fn convert(&self, plan: &MqttPlan, frames: mpsc::Sender<Vec<u8>>) -> Result<Summary> {
        let origin = &self.origin;
        let held = self.bring_to_rest(plan).await?;
        let positions = if plan.has(Part::Queued) { positions(origin).await? } else { HashMap::new() };
        let mut conversion = Conversion::new(plan.streams[0].1.created, &MqttSettings::default(), positions);
        let hand_on = async |conversion: &mut Conversion| -> Result<()> {
            if conversion.archive.ready() > 0 {
                frames.send(conversion.archive.take(usize::MAX)).await.map_err(|_| "Leat takes no more")?;
            }
            Ok(())
        };
        for part in Part::ALL {
            if part == Part::Held {
                held.iter().for_each(|message| conversion.take(part, &message.entry()));
            } else if plan.has(part) {
                let mut reader = read(origin, part).await?;
                while let Some(message) = reader.take().await? {
                    conversion.take(part, &message.entry());
                    hand_on(&mut conversion).await?;
                }
            }
            conversion.end(part);
        }
        hand_on(&mut conversion).await?;
        Ok(conversion.summary)
    }

    /// Returns the messages that wait for their PUBREL. They are read before the last fences: at a PUBREL the origin deletes
    /// one and answers, even if it cannot queue it.
    async fn bring_to_rest(&self, plan: &MqttPlan) -> Result<Vec<StoredMessage>> {
        let (origin, limit, mut held) = (&self.origin, self.arguments.ack_timeout, Vec::new());
        let present = |parts: &'static [Part]| parts.iter().copied().filter(|part| plan.has(*part));
        for part in present(&[Part::Sessions, Part::Held]) {
            fence(origin, part).await?;
        }
        if plan.has(Part::Queued) {
            consumers::drain(origin, Part::Queued.stream(), limit).await?;
        }
        let deadline = Instant::now() + limit;
        for part in present(&[Part::Releases, Part::Held]) {
            while origin.stream(part.stream()).await?.state.messages > 0 && Instant::now() < deadline {
                sleep(POLL).await;
            }
        }
        if plan.has(Part::Held) {
            if origin.stream(Part::Held.stream()).await?.state.bytes > HELD_BYTES_MAX {
                return Err(format!("more than {} MiB wait for a PUBREL", HELD_BYTES_MAX >> 20).into());
            }
            let mut reader = read(origin, Part::Held).await?;
            while let Some(message) = reader.take().await? {
                held.push(message);
            }
        }
        // A publish is acknowledged even if it cannot be retained, but not if it cannot be queued.
        for part in present(&[Part::Queued, Part::Retained, Part::Releases]) {
            fence(origin, part).await?;
        }
        Ok(held)
    }
}

impl MqttPlan {
    fn has(&self, wanted: Part) -> bool {
        self.streams.iter().any(|(part, _)| *part == wanted)
    }
}

/// Returns when the stream has stored all that it has taken.
async fn fence(origin: &Client, part: Part) -> Result<()> {
    let stream = origin.stream(part.stream()).await?;
    origin.update_stream(part.stream(), &stream.fenced()?).await?;
    let last_seq = barrier(origin, &stream).await?;
    retry(async |_| {
        if origin.stream(part.stream()).await?.state.last_seq < last_seq {
            return Err(Error::unavailable(format!("the origin does not commit all of {}", part.stream())));
        }
        Ok(())
    })
    .await
}

async fn read(origin: &Client, part: Part) -> Result<Reader<'_>> {
    let state = origin.stream(part.stream()).await?.state;
    Ok(Reader::new(origin, part.stream(), state.first_seq..=state.last_seq))
}

async fn positions(origin: &Client) -> Result<HashMap<String, Position>> {
    let name = Part::Queued.stream();
    let (consumers, mut starts) = (consumers::at_rest(origin, name).await?, Starts::new(origin, name));
    starts.learn(&consumers).await?;
    let positions = consumers.iter().map(|consumer| {
        let state = starts.state(consumer, &consumer.own_config()?);
        Ok((consumer.name.clone(), Position { state, sent_seq: consumer.delivered.stream_seq, since: 0 }))
    });
    positions.collect()
}

/// While there is nothing to send, it sends a frame without data.
async fn upload(restore: &mut Restore<'_>, mut frames: mpsc::Receiver<Vec<u8>>) -> Result<()> {
    while let Some(frames) = timeout(KEEP_ALIVE, frames.recv()).await.unwrap_or_else(|_| Some(s2::IDENTIFIER.to_vec()))
    {
        restore.send(&frames, CHUNK_TIMEOUT).await?;
    }
    restore.flush(CHUNK_TIMEOUT).await
}

impl fmt::Display for MqttPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.stage == Stage::Switched {
            return write!(f, "{STREAM}: switched already");
        }
        let stored = |(part, stream): &(Part, StreamInfo)| {
            format!("{} ({})", part.stream(), count(stream.state.messages, "message"))
        };
        let streams = Vec::from_iter(self.streams.iter().map(stored)).join(", ");
        write!(f, "{STREAM}: converted at the switch from {streams}")?;
        if self.stage == Stage::Fenced {
            write!(f, "; its switch was interrupted, and the origin serves no devices: switch or cancel")?;
        }
        write!(f, "\n  not kept: connections, clean sessions and wills: devices have to be moved at the switch")?;
        self.obstacles.iter().try_for_each(|obstacle| write!(f, "\n  cannot be moved: {obstacle}"))
    }
}
