//! Refused queue messages that go from a nats-server back to a nats-server.
//!
//! nats-server sends a message on without end if all members are denied it. So its returns are counted: in a header, which is all that
//! passes nats-server unchanged. A message above `max_payload` would close that server's leafnode connections, so one without room for
//! the header is counted here by its content. That cannot tell equal messages apart.

use std::collections::BTreeMap;
use std::hash::BuildHasher;

use foldhash::quality::RandomState;

use super::delivery::Recipient;
use super::descriptor::{Holder, Provenance};
use crate::auth::AccountNo;
use crate::shard::routing::account::remote::RemoteGroup;
use crate::shard::routing::crossing::Owned;
use crate::shard::routing::traced::headers::with_field;
use crate::wire::headers::header_value;
use crate::wire::message::Message;

const HEADER: &str = "Leat-Queue-Returns";
/// Beyond one for each nats-server. Members change meanwhile, and a worker may publish a job again with its headers.
const SPARE_RETURNS: usize = 16;
/// A generation takes new contents up to this number. Others pass uncounted until the next, so a crowd loses no message.
const CONTENTS_MAX: usize = 4096;
/// A message that has not come back by then has been delivered. Circling messages can fill a slow route for long.
const ROUND_TRIP_NS: u64 = 120_000_000_000;
/// A generation lasts at least so long.
const GENERATION_NS: u64 = 5_000_000_000;

/// A message, and the group that has refused it here.
pub(super) struct Returning<'a, 'm> {
    pub(super) group: &'a RemoteGroup,
    pub(super) name: &'m [u8],
    pub(super) account: AccountNo,
    pub(super) message: &'m Message<'m>,
    pub(super) max_payload: usize,
}

/// The counts of messages without room for the header.
#[derive(Debug, Default)]
pub(super) struct Returns {
    /// By the hash of their content, in two generations.
    recent: BTreeMap<u64, Counted>,
    older: BTreeMap<u64, Counted>,
    rotated_at: u64,
    hasher: RandomState,
}

#[derive(Debug)]
struct Counted {
    returns: usize,
    last_at: u64,
}

impl Returns {
    /// The nats-server that gets the message, and the message with its new header, if any. The first server is chosen by its members,
    /// and then each has its turn.
    pub(super) fn next<'a>(
        &mut self,
        now: u64,
        &Returning { group, name, account, message, max_payload }: &Returning<'a, '_>,
        onward: &Provenance<'_>,
        rng: &mut fastrand::Rng,
    ) -> Option<(Recipient<'a>, Option<Owned>)> {
        let is_reached = |holder: &Holder| holder.descriptor.is_route_to_nats_server() && onward.may_reach(holder);
        let mut servers =
            Vec::from_iter(group.holders().filter(|it| is_reached(it)).map(|it| &*it.descriptor.settings.server_id));
        servers.sort_unstable();
        let limit = servers.len() + SPARE_RETURNS;
        let count = header_value(&message.body()[..message.header_bytes], HEADER);
        let mut count = count.and_then(|text| str::from_utf8(text).ok()?.parse::<usize>().ok()).unwrap_or(0);
        if servers.is_empty() || count >= limit {
            return None;
        }
        let (body, header_bytes) =
            with_field(message.body(), message.header_bytes, HEADER, (count + 1).to_string().as_bytes());
        let counted = (body.len() - 2 <= max_payload).then(|| Owned::with_body(body, header_bytes, message.reply()));
        if counted.is_none() {
            let content = self.hasher.hash_one((account, name, message.subject, message.reply(), message.body()));
            count = self.count(now, content, limit)?;
        }
        let has_turn =
            |holder: &Holder| count == 0 || *holder.descriptor.settings.server_id == *servers[count % servers.len()];
        Some((group.choose_among(|it| is_reached(it) && has_turn(it), rng)?, counted))
    }

    /// The earlier returns of a content; `None` at the limit, after which it counts anew.
    fn count(&mut self, now: u64, content: u64, limit: usize) -> Option<usize> {
        let known = self.recent.remove(&content).or_else(|| self.older.remove(&content));
        let earlier = known.filter(|it| now < it.last_at + ROUND_TRIP_NS).map_or(0, |it| it.returns);
        if earlier >= limit {
            return None;
        }
        if self.recent.len() >= CONTENTS_MAX && now >= self.rotated_at + GENERATION_NS {
            (self.older, self.rotated_at) = (std::mem::take(&mut self.recent), now);
        }
        if self.recent.len() < CONTENTS_MAX || earlier > 0 {
            self.recent.insert(content, Counted { returns: earlier + 1, last_at: now });
        }
        Some(earlier)
    }
}
