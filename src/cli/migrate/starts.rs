//! Where consumers go on in Leat.
//!
//! The API tells an ack floor and how many messages wait for an acknowledgement, not which. If any do, all after the
//! floor come again. That is not enough in two cases, in which the start of the consumer is found again from its deliver
//! policy, its time of creation, and the messages of the origin:
//!
//! - Until the first acknowledgement the floor may be 0, wherever the consumer has begun.
//! - With `last_per_subject` it passes over messages, until it is beyond those that were there at its creation.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use futures_util::future::try_join_all;

use super::consumers::BATCH;
use crate::base::clock::Time;
use crate::base::subject::matches;
use crate::cli::remote::api::{ConsumerInfo, StoredMessage};
use crate::cli::remote::client::Client;
use crate::cli::remote::error::{Result, retry};
use crate::cli::remote::reader::Reader;
use crate::jetstream::api::archive::{ConsumerState, Held, Place};
use crate::jetstream::api::config::consumer::{AckPolicy, ConsumerConfig, DeliverPolicy};

/// The starts of the consumers of one stream, as far as they matter.
pub(super) struct Starts<'a> {
    origin: &'a Client,
    stream: &'a str,
    /// By name and time of creation.
    known: HashMap<(String, Option<Time>), Start>,
}

/// A consumer is for the messages behind a number, and for a few before.
#[derive(Default)]
struct Start {
    after: u64,
    /// In ascending order.
    also: Vec<u64>,
}

impl<'a> Starts<'a> {
    pub(super) fn new(origin: &'a Client, stream: &'a str) -> Self {
        Self { origin, stream, known: HashMap::new() }
    }

    /// Finds those that are needed and not known yet.
    pub(super) async fn learn(&mut self, consumers: &[ConsumerInfo]) -> Result<()> {
        let mut wanted = Vec::new();
        for consumer in consumers.iter().filter(|consumer| !self.known.contains_key(&key(consumer))) {
            let config = consumer.own_config()?;
            let lacks_floor = consumer.num_ack_pending > 0 && consumer.ack_floor.stream_seq == 0;
            if lacks_floor || config.deliver_policy == DeliverPolicy::LastPerSubject {
                wanted.push((consumer, config));
            }
        }
        for batch in wanted.chunks(BATCH) {
            let found = try_join_all(batch.iter().map(|(consumer, config)| self.find(consumer, config))).await?;
            self.known.extend(batch.iter().map(|(consumer, _)| key(consumer)).zip(found));
        }
        Ok(())
    }

    /// The state with which a consumer gets all that is meant for it and may lack an acknowledgement.
    pub(super) fn state(&self, consumer: &ConsumerInfo, config: &ConsumerConfig) -> ConsumerState {
        let (done, unknown) = (done_seq(consumer), Start::default());
        let Start { after, also } = self.known.get(&key(consumer)).unwrap_or(&unknown);
        if consumer.num_ack_pending == 0 && done >= *after {
            return ConsumerState {
                delivered: consumer.delivered,
                ack_floor: consumer.ack_floor,
                ..Default::default()
            };
        }
        let owed = &also[also.partition_point(|seq| *seq <= done)..];
        let ack_floor =
            Place { stream_seq: owed.first().map_or(done.max(*after), |seq| seq - 1), ..consumer.delivered };
        if owed.is_empty() || owed.len() as u64 > skippable(config) {
            return ConsumerState { delivered: ack_floor, ack_floor, ..Default::default() };
        }
        // A position cannot say that messages between these are left out. As overdue deliveries they come first.
        let numbered = owed.iter().zip(ack_floor.consumer_seq + 1..);
        let pending = numbered.map(|(seq, sequence)| (*seq, Held { sequence, timestamp: 0 })).collect();
        let delivered = Place { consumer_seq: ack_floor.consumer_seq + owed.len() as u64, stream_seq: *after };
        ConsumerState { delivered, ack_floor, pending, ..Default::default() }
    }

    async fn find(&self, consumer: &ConsumerInfo, config: &ConsumerConfig) -> Result<Start> {
        let (created, delivered) = (consumer.created.0.unwrap_or(0), consumer.delivered.stream_seq);
        let after = match config.deliver_policy {
            DeliverPolicy::All => 0,
            DeliverPolicy::ByStartSequence => config.opt_start_seq.saturating_sub(1),
            DeliverPolicy::ByStartTime => {
                self.last_before(">", config.opt_start_time.0.unwrap_or(0), delivered).await?
            }
            DeliverPolicy::New => {
                self.checked(consumer, config, self.last_before(">", created, delivered).await?).await?
            }
            DeliverPolicy::Last => {
                let filters =
                    config.filters().map(|filter| &**filter).chain(config.filters().next().is_none().then_some(">"));
                let lasts = try_join_all(filters.map(|filter| self.last_before(filter, created, delivered))).await?;
                self.checked(consumer, config, lasts.into_iter().max().unwrap_or(0).saturating_sub(1)).await?
            }
            DeliverPolicy::LastPerSubject => return self.last_per_subject(consumer, config).await,
        };
        Ok(Start { after, also: Vec::new() })
    }

    /// The time of creation may be of another server's clock, or that of a restore. If it leaves out messages that wait for
    /// an acknowledgement, the start is counted back instead, by one message for each delivery.
    async fn checked(&self, consumer: &ConsumerInfo, config: &ConsumerConfig, after: u64) -> Result<u64> {
        let Place { consumer_seq: deliveries, stream_seq: delivered } = consumer.delivered;
        if self.matching(config, after + 1..=delivered, consumer.num_ack_pending).await?.len() as u64
            >= consumer.num_ack_pending
        {
            return Ok(after);
        }
        let (mut missing, mut end, mut span) = (deliveries.max(consumer.num_ack_pending), delivered, deliveries.max(1));
        while end > 0 {
            let found = self.matching(config, end.saturating_sub(span) + 1..=end, u64::MAX).await?;
            if let Some(spare) = (found.len() as u64).checked_sub(missing) {
                return Ok(found[spare as usize] - 1);
            }
            (missing, end, span) = (missing - found.len() as u64, end.saturating_sub(span), span.saturating_mul(2));
        }
        Ok(0)
    }

    async fn last_per_subject(&self, consumer: &ConsumerInfo, config: &ConsumerConfig) -> Result<Start> {
        let end = self.origin.stream(self.stream).await?.state.last_seq;
        let after = self.last_before(">", consumer.created.0.unwrap_or(0), end).await?;
        let mut reader = Reader::new(self.origin, self.stream, consumer.ack_floor.stream_seq + 1..=after);
        let (mut lasts, mut last_replaced) = (HashMap::new(), 0);
        while let Some(message) = reader.take().await? {
            if is_for(config, &message) {
                last_replaced = last_replaced.max(lasts.insert(message.subject, message.seq).unwrap_or(0));
            }
        }
        // Behind the last message that is replaced, none is left out.
        let mut also: Vec<_> = lasts.into_values().filter(|seq| *seq < last_replaced).collect();
        also.sort_unstable();
        Ok(Start { after: last_replaced, also })
    }

    /// The number of the last message up to `end` that matches a filter and is older than `time`, or 0.
    async fn last_before(&self, filter: &str, time: Time, mut end: u64) -> Result<u64> {
        let mut found = 0;
        while found < end {
            let middle = found + (end - found).div_ceil(2);
            match retry(async |limit| self.origin.match_from(self.stream, filter, middle, limit).await).await? {
                Some(message) if (middle..=end).contains(&message.seq) && message.time.0 < Some(time) => {
                    found = message.seq
                }
                _ => end = middle - 1,
            }
        }
        Ok(found)
    }

    /// The first numbers of a range whose messages are for a consumer.
    async fn matching(&self, config: &ConsumerConfig, seqs: RangeInclusive<u64>, count_max: u64) -> Result<Vec<u64>> {
        let (mut reader, mut found) = (Reader::new(self.origin, self.stream, seqs), Vec::new());
        while (found.len() as u64) < count_max
            && let Some(message) = reader.take().await?
        {
            found.extend(is_for(config, &message).then_some(message.seq));
        }
        Ok(found)
    }
}

/// How many messages a consumer can be given as overdue deliveries.
pub(super) fn skippable(config: &ConsumerConfig) -> u64 {
    /// More would not fit into an archive.
    const OVERDUE_MAX: u64 = 50_000;
    let repeats =
        config.ack_policy != AckPolicy::None && config.ack_policy != AckPolicy::FlowControl && config.max_deliver != 1;
    let room = u64::try_from(config.max_ack_pending).ok().filter(|max| *max > 0).unwrap_or(u64::MAX);
    if repeats { room.min(OVERDUE_MAX) } else { 0 }
}

/// Up to this number no message waits for the consumer.
fn done_seq(consumer: &ConsumerInfo) -> u64 {
    if consumer.num_ack_pending > 0 { consumer.ack_floor.stream_seq } else { consumer.delivered.stream_seq }
}

fn is_for(config: &ConsumerConfig, message: &StoredMessage) -> bool {
    config.filters().next().is_none()
        || config.filters().any(|filter| matches(filter.as_bytes(), message.subject.as_bytes()))
}

fn key(consumer: &ConsumerInfo) -> (String, Option<Time>) {
    (consumer.name.clone(), consumer.created.0)
}
