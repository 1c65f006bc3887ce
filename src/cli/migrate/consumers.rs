//! Which consumers are moved, how they are brought to rest at the origin, and where they go on.

use std::time::Duration;

use futures_util::future::try_join_all;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::api::ConsumerInfo;
use super::client::Client;
use super::error::Result;
use crate::jetstream::api::archive::{ArchivedConsumer, ConsumerState, Place};
use crate::jetstream::api::config::consumer::ConsumerConfig;
use crate::jetstream::api::time::WireTime;

/// The first version of nats-server that can pause consumers.
pub(super) const PAUSING: [u32; 2] = [2, 11];

/// Tells the pause of a migration from one that the consumer's owner has asked for.
const PAUSED_UNTIL: &str = "2200-01-01T00:00:01Z";
const POLL: Duration = Duration::from_millis(20);
/// Requests under way at once.
const BATCH: usize = 64;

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
        if self.is_paused_by_migration() {
            config.pause_until = WireTime(None);
        }
        Ok(config)
    }

    /// The API does not tell which messages wait for an acknowledgement. If any do, all after the ack floor come again.
    pub(super) fn archived(&self) -> Result<ArchivedConsumer<ConsumerConfig>> {
        let config = self.own_config()?;
        let mut state = ConsumerState { delivered: self.delivered, ack_floor: self.ack_floor, ..Default::default() };
        if self.num_ack_pending > 0 {
            // Older servers show a floor of 0 until the first acknowledgement, wherever the consumer has begun.
            let stream_seq = self.ack_floor.stream_seq.max(config.opt_start_seq.saturating_sub(1));
            state.delivered = Place { stream_seq, ..self.delivered };
            state.ack_floor = state.delivered;
        }
        Ok(ArchivedConsumer { config, state, created: self.created })
    }

    fn is_paused_by_migration(&self) -> bool {
        self.config["pause_until"] == PAUSED_UNTIL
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
        let running: Vec<_> = consumers.iter().filter(|consumer| !consumer.paused).collect();
        set_pause(origin, stream, &running, Some(PAUSED_UNTIL)).await?;
        let is_drained = running.is_empty() && consumers.iter().all(|consumer| consumer.num_ack_pending == 0);
        if is_drained || Instant::now() >= deadline {
            return Ok(());
        }
        sleep(POLL).await;
    }
}

/// Lets the consumers go on that a migration has paused, and counts them.
pub(super) async fn resume(origin: &Client, stream: &str) -> Result<usize> {
    let consumers = origin.consumers(stream).await?;
    let paused: Vec<_> = consumers.iter().filter(|consumer| consumer.is_paused_by_migration()).collect();
    set_pause(origin, stream, &paused, None).await?;
    Ok(paused.len())
}

async fn set_pause(origin: &Client, stream: &str, consumers: &[&ConsumerInfo], until: Option<&str>) -> Result<()> {
    for batch in consumers.chunks(BATCH) {
        try_join_all(batch.iter().map(|consumer| origin.pause(stream, &consumer.name, until))).await?;
    }
    Ok(())
}
