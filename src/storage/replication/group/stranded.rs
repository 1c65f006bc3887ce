//! Getting past damage in the logs of all replicas, with the entries that are *stranded* behind it.
//!
//! A replica in doubt names its last entry in its inquiries. One that has stranded entries which follow that sends those
//! instead of a report. The requester appends them, and those of its own that follow in turn, and begins another round. So when it
//! believes a round, nobody can make its log longer, and if each entry is sound somewhere, one replica has them all.
//!
//! This needs no leader. An entry is appended only behind the one that it has followed in its leader's log, and replaces none,
//! so the result is a beginning of that log, as after a late append. Nothing is confirmed to anybody.

use super::{Context, Group, is_sound};
use crate::base::server_id::ServerId;
use crate::storage::replication::message::{APPEND_ENTRIES_MAX, Body, Message};
use crate::storage::store::{EntryId, RaftEntry};

/// No further entry is sent, or appended in one go, after so many bytes.
const BYTES_MAX: usize = 1 << 20;

impl Group {
    /// The entry behind which it would take stranded ones.
    pub(super) fn seeks_after(&self, cx: &Context<'_>) -> Option<EntryId> {
        let may_take = self.state.is_in_doubt && !self.is_incomplete && !cx.store.log().is_full();
        may_take.then(|| self.node.entries().last())
    }

    fn stranded_after(&self, cx: &Context<'_>, last: EntryId) -> Vec<RaftEntry> {
        let mut bytes = 0;
        let fits = |entry: &&RaftEntry| {
            bytes += entry.data.len();
            bytes - entry.data.len() < BYTES_MAX
        };
        cx.store.repairs.stranded.after(self.of, last).take(APPEND_ENTRIES_MAX).take_while(fits).cloned().collect()
    }

    /// Returns whether it has any.
    pub(super) fn send_stranded(&self, cx: &mut Context<'_>, to: ServerId, previous: EntryId) -> bool {
        let entries = self.stranded_after(cx, previous);
        let Some(term) = entries.last().map(|last| last.id.term) else { return false };
        // The inquiry is repeated.
        let address = self.address(cx);
        let _ = cx.common.links.send(to, address, Message { term, body: Body::Stranded { previous, entries } });
        true
    }

    /// Appends entries that follow its last one. Returns whether it has.
    pub(super) fn take_stranded(&mut self, cx: &mut Context<'_>, previous: EntryId, entries: &[RaftEntry]) -> bool {
        if self.seeks_after(cx) != Some(previous) || !entries.iter().all(is_sound) {
            return false;
        }
        let entries = &entries[..self.count_fitting(cx, entries).count];
        let Some(last) = entries.last() else { return false };
        // Damage may have taken the record of that term too.
        self.node.spend_vote(last.id.term);
        self.write(cx);
        let pending = cx.store.replicator().append_entries(cx.clock, self.of, entries);
        self.reload_entries(cx);
        // The node takes them for flushed. All that it promises waits behind this.
        self.unflushed.await_flush(cx, self.of, pending, None);
        true
    }

    /// The same with its own. Returns whether it has any that it would take.
    pub(super) fn take_own_stranded(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(last) = self.seeks_after(cx) else { return false };
        let entries = self.stranded_after(cx, last);
        !entries.is_empty() && (self.take_stranded(cx, last, &entries) || !cx.store.has_room())
    }
}
