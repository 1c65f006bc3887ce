//! How far a consumer is: for a consumer elsewhere that is to go on from there.

use std::collections::BTreeMap;

use super::config::{AckPolicy, Config, Invalid};
use super::ledger::{NOBODY, PendingAck};
use super::records::persist::{NUMBER_MAX, RESERVED_BLOCK};
use super::redelivery::Delay;
use super::state::{Consumer, Origin, Pair};
use crate::base::clock::{Clock, Time};
use crate::config::queues::Cause;

/// How far a consumer is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The last delivery, and the highest sequence number delivered.
    pub(crate) delivered: Pair,
    /// Everything up to here is acknowledged.
    pub(crate) ack_floor: Pair,
    /// Messages that wait for their acknowledgement, in the order of the stream.
    pub(crate) pending: Vec<Unacknowledged>,
    /// Messages that have reached `max_deliver` unacknowledged. An interest stream keeps them.
    pub(crate) exhausted: Vec<u64>,
    /// Which of `pending` are dead letters.
    pub(crate) dead_letters: BTreeMap<u64, Cause>,
}

/// A message that waits for its acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unacknowledged {
    /// Sequence number in the stream.
    pub(crate) seq: u64,
    /// The number of its first delivery.
    pub(crate) consumer_seq: u64,
    /// How often it was delivered.
    pub(crate) deliveries: u32,
    /// When it comes again; `None` if it has the whole time for its acknowledgement.
    pub(crate) due: Option<Time>,
}

impl Consumer {
    /// How far it is.
    #[must_use]
    pub(crate) fn how_far(&self) -> Progress {
        let pending = self.ledger.iter().map(|entry| Unacknowledged {
            seq: entry.seq,
            consumer_seq: entry.consumer_seq,
            deliveries: entry.deliveries,
            due: self.redelivery.delays.get(&entry.seq).map(|delay| delay.since.saturating_add(delay.duration_ns)),
        });
        let (exhausted, dead_letters) =
            (self.redelivery.exhausted.iter().collect(), self.redelivery.dead.causes.clone());
        Progress {
            delivered: self.delivered,
            ack_floor: self.floor,
            pending: pending.collect(),
            exhausted,
            dead_letters,
        }
    }

    /// Stands for [`Progress::pending`] without a walk. After a reset, the same counts can be those of other messages.
    pub(crate) fn pending_checksum(&self) -> u64 {
        self.ledger.checksum()
    }

    /// A consumer that goes on where another one was. Then the caller does as after [`Consumer::new`].
    ///
    /// # Errors
    /// The configuration is not valid.
    pub(crate) fn resumed(now: &Clock, config: Config, progress: &Progress) -> Result<Self, Invalid> {
        // The numbers come from outside. They have to leave room for counting on, and to be readable once recorded.
        let bounded = |pair: Pair| Pair {
            consumer_seq: pair.consumer_seq.min(NUMBER_MAX / 2),
            stream_seq: pair.stream_seq.min(NUMBER_MAX),
        };
        let floor = bounded(progress.ack_floor);
        let delivered = bounded(progress.delivered).highest(floor);
        let mut consumer = Self::new(now, config, Origin::at(delivered.stream_seq + 1))?;
        (consumer.delivered, consumer.floor) = (delivered, floor);
        // Nothing tells which filters it had before.
        consumer.filtered_from = consumer.next_seq;
        consumer.numbers.next = delivered.consumer_seq + 1;
        consumer.numbers.reserved = consumer.numbers.reserved.max(delivered.consumer_seq + RESERVED_BLOCK);
        for held in &progress.pending {
            let is_next = held.seq > consumer.ledger.last_seq().unwrap_or(floor.stream_seq);
            if is_next && held.seq <= delivered.stream_seq && consumer.config.ack != AckPolicy::None {
                let consumer_seq = held.consumer_seq.min(delivered.consumer_seq).max(1);
                // As the delay of a NAK, a deadline is recorded and outlasts a restart.
                let left = held.due.map(|due| due.saturating_sub(now.time()).max(1));
                let delay = left.map(|duration_ns| (held.seq, Delay { since: now.time(), duration_ns }));
                consumer.redelivery.delays.extend(delay);
                let wait_ns = if held.deliveries == 0 { 0 } else { consumer.config.wait_ns(held.deliveries) };
                let due = now.tick() + left.unwrap_or(wait_ns);
                let entry = PendingAck::new(held.seq, consumer_seq, due, held.deliveries, NOBODY);
                consumer.ledger.push(entry);
                consumer.redelivery.repeated += u64::from(held.deliveries > 1);
            }
        }
        consumer.redelivery.dead.causes.clone_from(&progress.dead_letters);
        consumer.redelivery.dead.open(&mut consumer.ledger);
        if consumer.config.ack != AckPolicy::None {
            let exhausted = progress.exhausted.iter().filter(|seq| (1..=delivered.stream_seq).contains(seq));
            consumer.redelivery.exhausted.extend(exhausted);
        }
        Ok(consumer)
    }
}
