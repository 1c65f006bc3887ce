//! Hands one stream over from the origin to Leat.
//!
//! | Step | Origin | Leat |
//! |---|---|---|
//! | drain | consumers are paused, and acknowledge what they have | catches up |
//! | | sources show how far they are | |
//! | fence | the stream gets a subject that nobody uses; its publishes are held | |
//! | finish | stores what was on its way | gets the rest, the consumers and the positions of sources |
//! | promote | | gets the stream's own configuration, and the publishes that were held |
//!
//! At no time do both sides take publishes. Whatever fails before the promotion gives the stream back to the origin.

use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::copy::{Round, Transfer, differs};
use super::forward::Forwarder;
use super::plan::Stage;
use super::settings::needs_fence;
use super::starts::Starts;
use super::upload::{self, Archive};
use super::{Arguments, consumers, holders, say, sources};
use crate::cli::remote::api::{ConsumerInfo, Failure, StreamInfo};
use crate::cli::remote::client::{Client, Subscription};
use crate::cli::remote::error::{Cause, Error, Result, retry};
use crate::cli::store_tool::describe::count;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::feed::POSITIONS;

/// The fence is set when catching up takes no longer than this, or has stopped getting faster.
const CAUGHT_UP: Duration = Duration::from_millis(100);
/// Rounds after the fence until a stream counts as one that does not come to rest.
const ROUNDS_MAX: usize = 3;
/// The wait for publishes on their way, where the origin does not tell how far they go.
const SETTLING: Duration = Duration::from_millis(100);
/// How long a switch that has failed tries to delete the consumers of its copy.
const WITHDRAWAL: Duration = Duration::from_secs(5);
/// No stream has this last number, so a publish with this header is never stored.
const BARRIER: &str = "NATS/1.0\r\nNats-Expected-Last-Sequence: 9223372036854775807\r\n\r\n";

impl Transfer<'_> {
    pub(super) async fn switch(&mut self, arguments: &Arguments, forwarder: Option<&Forwarder>) -> Result<()> {
        let (origin, name) = (self.origin, &self.plan.name);
        let mut held = None;
        let (round, consumers, fenced) = match self.prepare(arguments, forwarder, &mut held).await {
            Ok(prepared) => prepared,
            Err(error) => return Err(self.give_back(error, held, self.plan.stage != Stage::Fenced).await),
        };
        let config = round.origin.promoted(self.plan.config.num_replicas)?;
        if let Err(error) = self.target.update_stream(name, &json!(config)).await {
            if matches!(error.cause, Cause::Unavailable | Cause::NoResponders) {
                return Err(format!("{error}. Whether Leat has taken over is open: run switch again").into());
            }
            return Err(self.give_back(error, held, false).await);
        }
        if let Some((forwarder, held)) = forwarder.zip(held) {
            forwarder.forward(name, held);
        }
        let pause = fenced.elapsed();
        upload::end(self.target, &self.feed).await?;

        let (last_seq, moved) = (round.copy.last_seq, count(consumers.len() as u64, "consumer"));
        say(format_args!("{name}: switched after number {last_seq}, with {moved}, in {} ms", pause.as_millis()));
        if let gone @ 1.. = round.origin.state.messages - round.copy.messages {
            say(format_args!("{name}: {} that the origin counted had expired or left by then", count(gone, "message")));
        }
        for consumer in consumers.iter().filter(|consumer| consumer.num_ack_pending > 0) {
            let (waiting, floor) = (count(consumer.num_ack_pending, "message"), consumer.ack_floor.stream_seq);
            say(format_args!("{name}: {} had not acknowledged {waiting}, and goes on after {floor}", consumer.name));
        }
        holders::release(self.target, &config).await?;
        let end = origin.stream(name).await?.state.last_seq;
        if end > last_seq && !writes_by_itself(&config) {
            return Err(
                format!("the origin has stored the numbers after {last_seq} up to {end} behind the fence").into()
            );
        }
        Ok(())
    }

    /// Does all that comes before the promotion. Returns the last round, the consumers, and when the fence was begun.
    async fn prepare(
        &mut self,
        arguments: &Arguments,
        forwarder: Option<&Forwarder>,
        held: &mut Option<Subscription>,
    ) -> Result<(Round, Vec<ConsumerInfo>, Instant)> {
        let (origin, name) = (self.origin, &self.plan.name);
        // Those of an earlier attempt may be gone from the origin.
        consumers::withdraw(self.target, name).await?;
        // This may read much, so it comes before anybody has to wait.
        let mut starts = Starts::new(origin, name);
        starts.learn(&consumers::moved(origin, name).await?).await?;
        let is_fenced = self.plan.stage == Stage::Fenced;
        if !is_fenced {
            self.close_in(arguments.max_pause).await?;
        }
        consumers::drain(origin, name, if is_fenced { Duration::ZERO } else { arguments.ack_timeout }).await?;
        let positions = sources::positions(origin, name).await?;
        if !is_fenced {
            self.close_in(arguments.max_pause).await?;
        }
        let mut archive = Archive::new();
        if !positions.is_empty() {
            archive.add_document(POSITIONS, &positions);
        }
        holders::add(&mut archive, self.plan, arguments.keep_consumers);
        let stream = origin.stream(name).await?;
        let (config, begun) = (stream.promoted(self.plan.config.num_replicas)?, Instant::now());
        if needs_fence(&config) {
            // Not within the time limit: a request that is given up may still be carried out.
            origin.update_stream(name, &stream.fenced()?).await?;
            if let Some(forwarder) = forwarder {
                *held = Some(forwarder.hold(&config).await);
            }
        }
        let finish = self.finish(&stream, &config, starts, archive, arguments.keep_consumers);
        let finished = timeout(arguments.max_pause.saturating_sub(begun.elapsed()), finish).await;
        let (round, consumers) = finished.map_err(|_| "its switch takes longer than --max-pause")??;
        Ok((round, consumers, begun))
    }

    /// Catches up until little is left.
    async fn close_in(&mut self, max_pause: Duration) -> Result<()> {
        let mut before = Duration::MAX;
        loop {
            let begun = Instant::now();
            self.catch_up().await?;
            match begun.elapsed() {
                took if took <= CAUGHT_UP => return Ok(()),
                took if took < before => before = took,
                took if took <= max_pause => return Ok(()),
                _ => return Err("it changes too fast to be switched within --max-pause".into()),
            }
        }
    }

    /// Makes the copy of a fenced stream complete. `archive` is sent with the consumers, which are returned as Leat has them.
    async fn finish(
        &mut self,
        stream: &StreamInfo,
        config: &StreamConfig,
        mut starts: Starts<'_>,
        mut archive: Archive,
        keep: Duration,
    ) -> Result<(Round, Vec<ConsumerInfo>)> {
        let last_seq = if needs_fence(config) { barrier(self.origin, stream).await? } else { 0 };
        // Before the messages: a job that is acknowledged in between must not stay in the copy behind its consumer.
        let mut consumers = consumers::at_rest(self.origin, &self.plan.name).await?;
        starts.learn(&consumers).await?;
        let mut rounds = 0;
        let round = loop {
            let round = self.catch_up().await?;
            let (found, expected) = (round.copy.messages, round.origin.state.messages);
            if round.copy.last_seq < last_seq {
                continue;
            }
            rounds += 1;
            let may_differ = writes_by_itself(config) || config.allow_msg_ttl;
            if round.is_quiet && found == expected || rounds >= ROUNDS_MAX && may_differ && found <= expected {
                break round;
            }
            if rounds > ROUNDS_MAX && round.is_quiet && !may_differ {
                return Err(differs(format_args!("it has {found} messages, and its origin {expected}")));
            }
        };
        for consumer in &mut consumers {
            let archived = consumer.archived(&starts, config.retention, keep)?;
            consumer.ack_floor = archived.state.ack_floor;
            archive.add_consumer(&consumer.name, &archived);
            if archive.is_full() {
                archive.send(self.target, &self.feed).await?;
            }
        }
        archive.send(self.target, &self.feed).await?;
        Ok((round, consumers))
    }

    /// Undoes a switch that has failed, and says so in its error. Unless it `is_certain` that no promotion was asked for,
    /// Leat has to confirm that there was none.
    async fn give_back(&self, error: Error, held: Option<Subscription>, is_certain: bool) -> Error {
        let (origin, name) = (self.origin, &self.plan.name);
        let given_back = async {
            if !is_certain && self.target.stream(name).await?.copied_token().is_none() {
                return Err("Leat has taken over".into());
            }
            if let Some(held) = &held {
                // The stream has to be given back whatever the origin has complained of.
                let _ = origin.unsubscribe(held).await;
            }
            release(origin, name).await
        };
        if let Err(second) = given_back.await {
            return format!("{error}. It was not given back to the origin ({second}): run switch or cancel").into();
        }
        if let Some(mut held) = held {
            while let Some(message) = held.next().await {
                origin.publish(&message).await;
            }
        }
        let _ = origin.flush().await;
        // Leat may be what has failed. The next switch or cancel deletes them then.
        let _ = timeout(WITHDRAWAL, consumers::withdraw(self.target, name)).await;
        format!("{error}. It stays with the origin").into()
    }
}

/// Removes the fence of a stream and lets its consumers go on. Tells whether there was anything to do.
pub(super) async fn release(origin: &Client, name: &str) -> Result<bool> {
    let stream = origin.stream(name).await?;
    if stream.is_fenced() {
        origin.update_stream(name, &stream.unfenced()?).await?;
    }
    Ok(consumers::resume(origin, name).await? > 0 || stream.is_fenced())
}

/// The last number that a fenced stream gives, or 0 if it has given them all.
///
/// The answer to the update may overtake publishes that the stream has taken. A further publish queues behind them, and its
/// refusal names the number of the last one, even before a cluster has committed that.
pub(super) async fn barrier(origin: &Client, stream: &StreamInfo) -> Result<u64> {
    let subject = stream.fence_subject();
    let answer = retry(async |limit| origin.request(&subject, BARRIER, b"", limit).await).await?;
    let refusal = serde_json::from_slice::<Failure>(&answer.payload).map(|failure| failure.error.description);
    let named = refusal.ok().and_then(|text| text.strip_prefix("wrong last sequence: ")?.parse().ok());
    if named.is_none() {
        sleep(SETTLING).await;
    }
    Ok(named.unwrap_or(0))
}

/// Whether a stream stores messages that nobody has published to it. Leat goes on with that from what it has got.
fn writes_by_itself(config: &StreamConfig) -> bool {
    config.origins().next().is_some() || config.allow_msg_schedules || config.subject_delete_marker_ttl > 0
}
