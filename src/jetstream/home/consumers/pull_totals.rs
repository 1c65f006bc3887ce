//! Keeps a new leader from serving a pull request twice.
//!
//! One request may come in three ways, in any order: from the [former leader](super::shared_pulls), as a remainder from the
//! server that had [forwarded](crate::shard::neighbours::forwarded_pulls) it, and by itself while a frozen leader still has
//! its subscription too. So for a while after an election the leader adds up what each inbox has asked for. It serves only what
//! a remainder has beyond that, and none when it has ceased to count.

use std::collections::{BTreeMap, VecDeque};

use crate::base::clock::Tick;
use crate::shard::service::PullRemainder;
use crate::storage::consumer::PullRequest;
use crate::storage::log::StreamId;
use crate::storage::store::ConsumerKey;

/// For so long, and up to so many bytes for each stream.
const COUNTING_NS: i64 = 5_000_000_000;
const BYTES_MAX: usize = 2 << 20;
/// What an inbox takes beside its subject, about.
const INBOX_BYTES: usize = 100;

/// Those of one home.
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct PullTotals {
    streams: BTreeMap<StreamId, StreamTotals>,
    ends: VecDeque<(Tick, StreamId)>,
}

#[derive(Debug)]
struct StreamTotals {
    end: Tick,
    /// By consumer and subject.
    inboxes: BTreeMap<(u32, Box<[u8]>), Inbox>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Inbox {
    asked: PullRemainder,
    is_resumed: bool,
}

impl PullTotals {
    /// A stream is served from now on.
    pub(in crate::jetstream::home) fn begin(&mut self, now: Tick, of: StreamId) {
        let end = now + COUNTING_NS;
        self.streams.insert(of, StreamTotals { end, inboxes: BTreeMap::new(), bytes: 0 });
        self.ends.push_back((end, of));
    }

    pub(in crate::jetstream::home) fn expire(&mut self, now: Tick) {
        while let Some((_, of)) = self.ends.front().filter(|(end, _)| *end <= now) {
            if self.streams.get(of).is_some_and(|totals| totals.end <= now) {
                self.streams.remove(of);
            }
            self.ends.pop_front();
        }
    }

    fn inbox(&mut self, key: ConsumerKey, reply: &[u8]) -> Option<&mut Inbox> {
        let StreamTotals { inboxes, bytes, .. } = self.streams.get_mut(&key.stream)?;
        let name = (key.number, reply.into());
        if *bytes >= BYTES_MAX {
            return inboxes.get_mut(&name);
        }
        Some(inboxes.entry(name).or_insert_with(|| {
            *bytes += reply.len() + INBOX_BYTES;
            Inbox::default()
        }))
    }

    /// A request has come in any way.
    pub(super) fn count(&mut self, key: ConsumerKey, reply: &[u8], request: PullRequest) {
        if let Some(Inbox { asked, .. }) = self.inbox(key, reply) {
            *asked = asked.plus(request.batch.get(), request.max_bytes.map_or(0, u64::from));
        }
    }

    /// Returns what is yet to be served of a remainder.
    pub(super) fn resume(&mut self, key: ConsumerKey, reply: &[u8], remainder: PullRemainder) -> Option<PullRemainder> {
        let inbox = self.inbox(key, reply)?;
        inbox.is_resumed = true;
        remainder.minus(inbox.asked.batch, inbox.asked.max_bytes)
    }

    /// Whether a remainder has come, which stands for all that the former leader has left.
    pub(super) fn is_resumed(&mut self, key: ConsumerKey, reply: &[u8]) -> bool {
        self.inbox(key, reply).is_some_and(|inbox| inbox.is_resumed)
    }
}
