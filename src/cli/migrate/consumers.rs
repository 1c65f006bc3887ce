//! Which consumers are moved, and how they are brought to rest at the origin.
//!
//! A migration pauses a consumer until the 23rd century. That time also records when the pause of its owner ends, if it
//! has one, so one request changes both, and no kill can part them.

use std::ops::Range;
use std::time::Duration;

use futures_util::future::try_join_all;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::starts::Starts;
use crate::base::clock::Time;
use crate::cli::remote::api::ConsumerInfo;
use crate::cli::remote::client::Client;
use crate::cli::remote::error::Result;
use crate::jetstream::api::archive::ArchivedConsumer;
use crate::jetstream::api::config::consumer::ConsumerConfig;
use crate::jetstream::api::config::stream::RetentionPolicy;
use crate::jetstream::api::time::WireTime;

/// The first version of nats-server that can pause consumers.
pub(super) const PAUSING: [u32; 2] = [2, 11];

const SECOND: Time = 1_000_000_000;
/// 2200-01-01T00:00:01Z, for a consumer without a pause of its own.
const PAUSED_UNTIL: Time = 7_258_118_401 * SECOND;
/// The ends of owners' pauses that are recorded, from 2020 to 2080. A later one lasts long enough as it is.
const RECORDED: Range<Time> = 1_577_836_800 * SECOND..3_471_292_800 * SECOND;
/// The last three digits of a time that records a pause. They tell it from one that an owner has asked for.
const SIGNATURE: Time = 731;
const _: () = assert!(PAUSED_UNTIL.checked_add(RECORDED.end - RECORDED.start + SECOND).is_some());

const POLL: Duration = Duration::from_millis(20);
/// Requests under way at once.
pub(super) const BATCH: usize = 64;

impl ConsumerInfo {
    /// Whether a client counts on its position. Watchers, ordered consumers and copies make a new one by themselves.
    pub(super) fn is_moved(&self) -> bool {
        let is_for_copy = self.config["sourcing"] == true || self.config["direct"] == true;
        let is_durable = self.config["durable_name"].as_str().is_some_and(|name| !name.is_empty());
        !is_for_copy && (is_durable || self.config["ack_policy"] != "none")
    }

    /// Its configuration as its owner has made it.
    pub(super) fn own_config(&self) -> Result<ConsumerConfig> {
        let config = ConsumerConfig::deserialize(&self.config);
        let mut config = config.map_err(|error| format!("Leat cannot read the consumer {}: {error}", self.name))?;
        config.pause_until = recorded_pause(config.pause_until).unwrap_or(config.pause_until);
        Ok(config)
    }

    /// As it goes on in Leat, where it waits for its clients as long as `keep`.
    pub(super) fn archived(
        &self,
        starts: &Starts<'_>,
        retention: RetentionPolicy,
        keep: Duration,
    ) -> Result<ArchivedConsumer<ConsumerConfig>> {
        let config = self.own_config()?;
        // A work queue keeps its jobs anyway, and would refuse the consumer that a restarted worker makes instead.
        let is_in_the_way = retention == RetentionPolicy::WorkQueue && !config.is_durable();
        let keep_ns = if is_in_the_way { 0 } else { nanoseconds(keep) };
        Ok(ArchivedConsumer { state: starts.state(self, &config), config, created: self.created, keep_ns })
    }

    fn pause_until(&self) -> WireTime {
        WireTime::deserialize(&self.config["pause_until"]).unwrap_or_default()
    }
}

/// The consumers of a stream that are moved.
pub(super) async fn moved(origin: &Client, stream: &str) -> Result<Vec<ConsumerInfo>> {
    Ok(origin.consumers(stream).await?.into_iter().filter(ConsumerInfo::is_moved).collect())
}

/// Stops deliveries, and waits up to `limit` for the acknowledgements of those that were made.
pub(super) async fn drain(origin: &Client, stream: &str, limit: Duration) -> Result<()> {
    if !origin.info().is_at_least(PAUSING) {
        return Ok(());
    }
    let deadline = Instant::now() + limit;
    loop {
        let consumers = moved(origin, stream).await?;
        let were_paused = change_pauses(origin, stream, &consumers, lasting_pause).await? == 0;
        if were_paused && consumers.iter().all(|consumer| consumer.num_ack_pending == 0) || Instant::now() >= deadline {
            return Ok(());
        }
        sleep(POLL).await;
    }
}

/// The consumers that are moved, at a moment when all are paused: also those that were made or resumed after the drain.
pub(super) async fn at_rest(origin: &Client, stream: &str) -> Result<Vec<ConsumerInfo>> {
    loop {
        let consumers = moved(origin, stream).await?;
        if !origin.info().is_at_least(PAUSING) || change_pauses(origin, stream, &consumers, lasting_pause).await? == 0 {
            return Ok(consumers);
        }
    }
}

/// Gives the consumers that a migration has paused back to their owners, and counts them.
pub(super) async fn resume(origin: &Client, stream: &str) -> Result<usize> {
    change_pauses(origin, stream, &origin.consumers(stream).await?, recorded_pause).await
}

/// Deletes the consumers that a switch has left in an unfinished copy. They would deliver beside those of the origin.
pub(super) async fn withdraw(target: &Client, stream: &str) -> Result<()> {
    // A switch also fails because somebody has made the copy an ordinary stream, whose consumers are then its own.
    if target.stream(stream).await?.copied_token().is_none() {
        return Ok(());
    }
    for consumer in target.consumers(stream).await?.iter().filter(|it| it.is_moved() || it.is_holder()) {
        target.delete_consumer(stream, &consumer.name).await?;
    }
    Ok(())
}

pub(super) fn nanoseconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

/// Sets the pauses for which `change` has another, and counts them.
async fn change_pauses(
    origin: &Client,
    stream: &str,
    consumers: &[ConsumerInfo],
    change: fn(WireTime) -> Option<WireTime>,
) -> Result<usize> {
    let changes: Vec<_> = consumers.iter().filter_map(|it| Some((&it.name, change(it.pause_until())?))).collect();
    for batch in changes.chunks(BATCH) {
        try_join_all(batch.iter().map(|(name, until)| origin.pause(stream, name, *until))).await?;
    }
    Ok(changes.len())
}

/// The pause of a migration that takes the place of this one; `None` if it lasts already.
fn lasting_pause(own: WireTime) -> Option<WireTime> {
    let until = match own.0 {
        Some(until) if until >= RECORDED.end => return None,
        Some(until) if until >= RECORDED.start => {
            PAUSED_UNTIL + (until - RECORDED.start + 999) / 1000 * 1000 + SIGNATURE
        }
        _ => PAUSED_UNTIL,
    };
    Some(WireTime(Some(until)))
}

/// What the pause of a migration has replaced, rounded up to microseconds; `None` for any other pause.
fn recorded_pause(until: WireTime) -> Option<WireTime> {
    match until.0?.checked_sub(PAUSED_UNTIL)? {
        0 => Some(WireTime(None)),
        offset if offset % 1000 == SIGNATURE => Some(WireTime(Some(RECORDED.start + offset - SIGNATURE))),
        _ => None,
    }
}
