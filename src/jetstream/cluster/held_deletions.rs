//! The consumers of mirrors and sources that were deleted while their origin had no leader.
//!
//! A deleted copy asks only once, and its consumer would hold the messages of a work queue or an interest stream for ever. So each server
//! keeps that request in memory, and repeats it for the origin's next leader. A new copy names its consumer otherwise.

use std::collections::BTreeSet;

use super::MetaContext;
use super::directory::Directory;
use super::peers::Peers;
use crate::base::clock::Tick;
use crate::jetstream::api::subjects::Call;
use crate::shard::service::Letter;
use crate::wire::headers::header_value;

/// A header of such a request. A living copy also deletes consumers, and makes them again.
pub(in crate::jetstream) const COPY_DELETED: &str = "Leat-Copy-Deleted";
const DELETIONS_MAX: usize = 10_000;
const NAME_BYTES_MAX: usize = 64;
/// A new leader drops what it cannot tell from [older requests](super::fences), and its routes may come after its link.
const DELAY_NS: i64 = 2_000_000_000;

#[derive(Debug, Default)]
pub(super) struct HeldDeletions {
    /// Numbers of streams, with names of consumers.
    consumers: BTreeSet<(u64, String)>,
    due: Option<Tick>,
}

impl HeldDeletions {
    /// Looks at a request for a stream that has no leader.
    pub(super) fn hold(&mut self, stream: u64, call: &Call<'_>, headers: &[u8]) {
        if let Call::DeleteConsumer { name: consumer, .. } = call
            && consumer.len() <= NAME_BYTES_MAX
            && self.consumers.len() < DELETIONS_MAX
            && header_value(headers, COPY_DELETED).is_some()
        {
            self.consumers.insert((stream, (*consumer).to_owned()));
        }
    }

    /// A copy that is restored from its backup uses its consumer again.
    pub(super) fn restore_begun(&mut self, directory: &Directory, account: &str) {
        self.consumers.retain(|(number, _)| directory.assignment(*number).is_some_and(|it| it.account != account));
    }

    /// These streams have got leaders.
    pub(super) fn led(&mut self, now: Tick, streams: &[u64]) {
        let is_held =
            |stream: &u64| self.consumers.range((*stream, String::new())..).next().is_some_and(|it| it.0 == *stream);
        if streams.iter().any(is_held) {
            self.due = Some(now + DELAY_NS);
        }
    }

    /// Returns when the next turn is due.
    pub(super) fn turn(&mut self, context: &mut MetaContext<'_>, directory: &Directory, peers: &Peers) -> Option<Tick> {
        if self.due.take_if(|due| *due <= context.now.tick()).is_some() {
            self.consumers.retain(|(number, consumer)| {
                let Some(stream) = directory.assignment(*number) else { return false };
                let account = peers.leaders(stream).next().and(context.server.accounts.number_of(&stream.account));
                let subject = format!("$JS.API.CONSUMER.DELETE.{}.{consumer}", stream.config.name);
                account.map(|account| context.out.post(&Letter::request(account, subject.as_bytes()), |_| ())).is_none()
            });
        }
        self.due
    }
}
