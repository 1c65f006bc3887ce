//! Applying the entries that are committed and flushed here.
//!
//! A leader has their changes in its draft. Followers replay their records, with the code of recovery.
//!
//! Each entry ends with the leader's [`Summary`]. A follower that arrives at another one has *diverged*: it is incomplete,
//! so it neither leads nor takes entries, until a transfer brings it to the leader's summary. A transfer removes and
//! appends. It cannot put a message back between others, so a replica that lacks one stays incomplete until the leader has
//! removed it too; nor take back a number, so one that has given too many stays incomplete for good.

use std::collections::BTreeSet;

use super::entry::{Body, Control, Summary};
use super::{Committed, Replica, Replicator, Role, Unapplied, records};
use crate::base::clock::{Clock, Tick};
use crate::storage::branches::{Branch, reach};
use crate::storage::log::format::varint;
use crate::storage::log::{Kind, Log, PlacedRun, Records, StreamId, Transaction, Urgency};
use crate::storage::rules::{Rule, broken};
use crate::storage::store::cleaning::Cleaner;
use crate::storage::store::streams::Streams;
use crate::storage::store::{Notice, Store, StreamSlot, Wake, decode_meta};
use crate::storage::stream::{Config, Gone, Observer, PREFETCHED_IDS, Sizes, Stream};

/// No transfer brings a replica to this index.
pub(super) const UNREACHABLE_INDEX: u64 = 1 << 62;

impl Replica {
    /// Takes out the next entry, if it can be applied.
    pub(super) fn pop_applicable(&mut self) -> Option<Unapplied> {
        let next = self.unapplied.front().filter(|_| !self.is_incomplete())?;
        if next.entry.id.index > self.commit || next.runs.is_none() {
            return None;
        }
        self.applied = next.entry.id;
        self.unapplied.pop_front()
    }
}

impl StreamSlot {
    /// Applies what an entry has beside the changes of the stream, which has gone through it. `is_sound` says whether
    /// those made sense. A follower that cannot apply an entry has lost step with its group, and needs a transfer.
    /// Returns whether it has diverged. `now` is `None` at a start.
    pub(super) fn finish_entry(&mut self, body: &Body<'_>, mut is_sound: bool, now: Option<Tick>) -> bool {
        let replica = self.replica.as_mut().expect("only replicas have entries");
        let Replica { committed, role, awaits_transfer, applied, .. } = replica.as_mut();
        let (own, mut leaders) = (Summary::of(&self.stream), None);
        for control in body.controls() {
            is_sound &= Committed::replay(committed, &self.stream, control, now).is_some();
            match control.kind {
                Kind::Mark => committed.last_erasure = applied.index,
                Kind::Seal => leaders = Summary::decode(control.content),
                _ => {}
            }
        }
        committed.owes_more &= self.stream.owed() > 0;
        let other = leaders.filter(|leaders| *leaders != own);
        if !matches!(role, Role::Follower) {
            debug_assert!(other.is_none(), "the leader has decided {other:?}, and applied {own:?}");
            return false;
        }
        if body.controls().any(|control| control.kind == Kind::StreamMeta) {
            self.meta.clone_from(&committed.meta);
        }
        if other.is_some_and(|leaders| leaders.last < own.last) {
            *awaits_transfer = Some(UNREACHABLE_INDEX);
        } else if other.is_some() || !is_sound {
            *awaits_transfer = Some(applied.index);
        }
        other.is_some()
    }
}

/// Takes a stream through the messages, removals and configurations of an entry. Returns whether all made sense.
pub(super) fn replay_changes(stream: &mut Stream, body: &Body<'_>, observer: &mut impl Observer) -> bool {
    let (mut messages, mut done, mut is_sound) = (body.records(), 0, true);
    for Control { after, kind, content } in body.controls() {
        replay_messages(stream, &mut messages, after.saturating_sub(done), observer);
        done = after;
        match kind {
            Kind::Removal if broken(Rule::RemovalsNotReplayed) => {}
            Kind::Removal => is_sound &= stream.replay_changes(content, Sizes::Recorded, observer).is_ok(),
            Kind::StreamMeta => match decode_meta(content) {
                Some((config, _)) => configure(stream, config, observer),
                None => is_sound = false,
            },
            _ => {}
        }
    }
    replay_messages(stream, &mut messages, body.count.saturating_sub(done), observer);
    stream.end_entry(observer);
    is_sound
}

fn replay_messages(stream: &mut Stream, records: &mut Records<'_>, count: u32, observer: &mut impl Observer) {
    let count = count as usize;
    for done in 0..count {
        if done % PREFETCHED_IDS == 0 && count - done > 1 {
            stream.prefetch_ids(
                records.clone().take(PREFETCHED_IDS.min(count - done)).map_while(|it| it.ok()?.message.id),
            );
        }
        let Some(Ok(record)) = records.next() else { return };
        stream.replay_message(&record.message, record.bytes, observer);
    }
}

/// Gives a replica the leader's configuration, but for what no update changes.
pub(super) fn configure(stream: &mut Stream, config: Config, observer: &mut impl Observer) {
    let Config { durability, accounting, .. } = *stream.config();
    stream.replay_update(Config { durability, accounting, ..config }, observer);
}

impl Store {
    /// The entries of a replica up to this index, which it has, are committed.
    pub fn commit_entries(&mut self, now: &Clock, of: StreamId, index: u64) {
        let replica = self.streams.replica_mut(of);
        if index > replica.commit && !replica.is_incomplete() {
            assert!(replica.id_at(index).is_some(), "entry {index} is committed before it is appended");
            replica.commit = index;
            self.apply_entries(now, of);
        }
    }

    /// A transaction of messages is flushed. Returns the runs unless they are those of an entry.
    pub(in crate::storage::store) fn entry_flushed(
        &mut self,
        now: &Clock,
        transaction: Transaction,
        runs: Vec<PlacedRun>,
    ) -> Vec<PlacedRun> {
        let Some(of) = runs.first().filter(|run| run.moved_from.is_none()).map(|run| run.stream) else { return runs };
        let Some(replica) = self.streams.slot_mut(of).and_then(|slot| slot.replica.as_mut()) else { return runs };
        match replica.unapplied.iter_mut().find(|unapplied| unapplied.transaction == Some(transaction)) {
            Some(unapplied) => {
                runs.iter().for_each(|run| self.replicas.pin(run));
                (unapplied.transaction, unapplied.runs) = (None, Some(runs));
                self.apply_entries(now, of);
            }
            None if matches!(replica.role, Role::Receiver) => return runs,
            // It was replaced on its way.
            None => runs.iter().for_each(|run| self.log.dead(run.position.segment(), run.content_bytes.into())),
        }
        Vec::new()
    }

    fn apply_entries(&mut self, now: &Clock, of: StreamId) {
        let before = self.streams.replica_mut(of).applied;
        while let Some(unapplied) = self.streams.replica_mut(of).pop_applicable() {
            self.apply_entry(now, of, unapplied);
        }
        let applied = self.streams.replica_mut(of).applied;
        if applied != before && self.streams.existing(of).is_follower() {
            self.replicas.allow_tier_of(now, &self.streams.existing(of).stream);
            self.streams.note_resized(of);
            self.streams.forget_ids_of_follower(now, of);
        }
        if applied != before && !self.streams.existing(of).stream.config().is_memory() {
            // Before all that cleaning appends because of these entries, so that recovery meets it in this order.
            self.log.control(now, Some(of), Kind::RaftMark, &records::commit(applied), Urgency::RideAlong);
        }
    }

    fn apply_entry(&mut self, now: &Clock, of: StreamId, Unapplied { entry, runs, replaces, .. }: Unapplied) {
        let body = Body::of(&entry.data);
        for control in body.controls().filter(|control| control.kind == Kind::Mark) {
            if let Some(seq) = varint::take(&mut { control.content }) {
                self.cleaner.overwrite(&mut self.log, &self.streams, now, of, seq);
            }
        }
        let (slot, memory_bytes) = self.streams.slot_and_memory_bytes(of).expect("a group has its replica");
        let mut in_memory = Vec::new();
        if slot.stream.config().is_memory() {
            for message in body.messages().map(|record| record.message).filter(|it| it.seq > slot.stream.last_seq()) {
                slot.memory.append(&[message], memory_bytes);
                in_memory.push((message.seq, message.subject));
            }
        } else {
            self.replicas.unapplied_bytes -= entry.data.len() as u64;
            self.log.expect_growth(slot.replica.as_ref().map_or(0, |replica| replica.growth_by(&body)));
        }
        if replaces {
            slot.stream.end_stretch();
        }
        let leader = slot.leader_mut().filter(|_| body.has_records());
        let proof = leader.map(|leader| leader.committed(entry.id, entry.data.len()));
        let mut is_sound = true;
        if let Some(proof) = &proof {
            self.streams.commit(&mut self.log, of, Some(proof), &in_memory);
        } else if body.has_records() {
            let (stream, _, mut observer) = self.streams.observe(&mut self.log, of).expect("a group has its replica");
            is_sound = replay_changes(stream, &body, &mut observer);
        }
        if body.controls().any(|control| control.kind == Kind::RaftMark) {
            self.streams.settle_accounts_in_memory(&mut self.log, of);
        }
        for run in runs.iter().flatten() {
            self.replicas.unpin(run);
            self.place(run);
        }
        if self.streams.slot_mut(of).expect("a group has its replica").finish_entry(&body, is_sound, Some(now.tick())) {
            self.replicator().report_divergence(of, entry.id.index);
        }
        if let Some(proof) = &proof {
            self.streams.wake(of);
            while let Some(key) = self.streams.replica_mut(of).leader_mut().and_then(|leader| leader.pop_proven()) {
                self.streams.consumer_proven(key, proof);
            }
            self.replicator().resume_deliveries(now, of);
            self.agenda.has_found = true;
        }
    }
}

impl Streams {
    /// No entry tells a follower that ids have left the window, so it goes by its own clock, as it would if it led.
    pub(in crate::storage::store) fn forget_ids_of_follower(&mut self, now: &Clock, of: StreamId) {
        let Some(StreamSlot { stream, armed, .. }) = self.slot_mut(of) else { return };
        stream.forget_ids(now);
        // A timer that comes too early is set anew, which is cheaper than moving it with each entry.
        if let Some(end) = stream.ids_end(now).filter(|end| armed.is_none_or(|armed| *end < armed)) {
            self.arm(Wake::Stream(of), Some(end));
        }
    }

    /// A new leader may never send the accounts that a follower owes. One in memory needs no transfer for them, during
    /// which it could not lead: it may have the only copy left by then.
    fn settle_accounts_in_memory(&mut self, log: &mut Log, of: StreamId) {
        let slot = self.existing(of);
        if !slot.is_follower() || !slot.stream.config().is_memory() {
            return;
        }
        let owed =
            Vec::from_iter(slot.stream.owed_seqs().filter_map(|seq| Some((seq, slot.memory.first_from(seq)?.clone()))));
        let (stream, _, mut observer) = self.observe(log, of).expect("a group has its replica");
        for (message, _) in owed.iter().filter_map(|(seq, run)| run.find(*seq)) {
            stream.settle_account(&message, &mut observer);
        }
        stream.end_entry(&mut observer);
    }

    /// Has a follower get a transfer if it owes accounts that its leader may never send. It cannot lead meanwhile, so this
    /// is only for one that has applied an entry of its present leader: with later entries than all that could send the
    /// transfer, it would keep those from being elected.
    pub(crate) fn settle_by_transfer(&mut self, of: StreamId, leader_term: u64) {
        let Some(replica) = self.slot_mut(of).and_then(|slot| slot.replica.as_mut()) else { return };
        if replica.committed.owes_more && replica.applied.term == leader_term && !replica.is_incomplete() {
            reach(Branch::AccountsSettledByTransfer);
            replica.awaits_transfer = Some(replica.applied.index);
        }
    }
}

impl Replicator<'_> {
    /// Tells the operator, once until a transfer succeeds.
    pub(super) fn report_divergence(&mut self, of: StreamId, index: u64) {
        if !std::mem::replace(&mut self.streams.replica_mut(of).is_divergence_reported, true) {
            self.agenda.notices.push(Notice::Diverged { stream: of, index });
        }
    }
}

impl Cleaner {
    /// Has a message overwritten that is about to be removed, with the copy that cleaning may be making of it.
    fn overwrite(&mut self, log: &mut Log, streams: &Streams, now: &Clock, of: StreamId, seq: u64) {
        let segments = Vec::from_iter(streams.existing(of).stream.segments_to_erase(seq));
        if !segments.is_empty() {
            log.erase(now, &segments);
            self.erase_copies(of, seq..=seq);
        }
    }

    /// The same for a follower that has missed an erasure, and cannot know which message that was of: it overwrites all
    /// that a transfer takes from it, with its entries.
    pub(super) fn overwrite_gone(&mut self, log: &mut Log, streams: &Streams, now: &Clock, of: StreamId, gone: &Gone) {
        let slot = streams.existing(of);
        let unapplied = slot.replica.iter().flat_map(|replica| replica.unapplied_runs());
        let mut segments = BTreeSet::from_iter(unapplied.map(|run| run.position.segment()));
        for seqs in gone.ranges().filter(|seqs| slot.stream.live_in(seqs.clone()) > 0) {
            segments.extend(slot.stream.segments_in(seqs.clone()));
            self.erase_copies(of, seqs);
        }
        if !segments.is_empty() {
            log.erase(now, &Vec::from_iter(segments));
        }
    }
}
