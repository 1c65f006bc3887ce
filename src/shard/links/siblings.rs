//! The links of one shard to all others: two rings each way, spill lists, doorbells.
//!
//! - *Interest* (what this shard's subscriptions want) and *messages* travel on rings of their own; interest is
//!   published first, so a message never overtakes the subscription that caused it.
//! - What does not fit a ring goes to a spill list. Whoever fed it is held: not read until the list is empty. Ring
//!   input is always drained, so lists empty and shards cannot deadlock (see `sim`).
//! - Batches carry the time of their commit; `Siblings::note` and `Siblings::next_batch` merge the rings by it.
//! - The batches of one commit appear to all siblings at once: receivers go no further than the sender's `Horizon`,
//!   which moves when the last of them, and all interest before them, is in its ring. Until then the sender writes to
//!   none of its sockets.
//!
//! Bounds: `ring_slots` batches and `ring_bytes` per direction in rings. A spill list holds at most what the
//! connections read in one turn after it became non-empty (64 KiB each), and what ring input brings about: answers, and
//! queue messages that are passed on.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};

use super::batch::{Batch, InterestBatch, SiblingInterest};
use crate::auth::AccountNo;
use crate::base::ring::{Consumer, Horizon, Producer, Sleeper, ring, ring_with_budget};
use crate::config::values::SHARDS_MAX;
use crate::shard::io::Io;
use crate::shard::links::masks::{SiblingMask, SiblingPos};
use crate::shard::neighbours::card::Holder;
use crate::shard::rules::{Rule, broken};
use crate::shard::slots::ConnSlot;

/// An open batch is committed when it has grown to this, so that the receiver starts while the turn goes on.
const BATCH_BYTES: usize = if cfg!(test) { 1 << 10 } else { 64 << 10 };

/// One shard's ends of the mesh.
#[derive(Debug)]
pub struct Links {
    pub(crate) shard: u16,
    pub(crate) sleepers: Arc<[Sleeper]>,
    /// By shard: how far its batches may be taken, as stamps.
    horizons: Arc<[Horizon]>,
    siblings: Vec<Link>,
}

#[derive(Debug)]
struct Link {
    shard: u16,
    messages: (Producer<Batch>, Consumer<Batch>),
    interest: (Producer<InterestBatch>, Consumer<InterestBatch>),
    /// Set by the producer that waits for room: towards the sibling, from the sibling.
    starved: (Arc<AtomicBool>, Arc<AtomicBool>),
}

/// Builds the rings between `shards` shards.
///
/// # Panics
/// If `shards` is 0 or above [`SHARDS_MAX`].
#[must_use]
pub fn mesh(shards: usize, ring_slots: usize, ring_bytes: usize) -> Vec<Links> {
    assert!((1..=SHARDS_MAX).contains(&shards), "between 1 and {SHARDS_MAX} shards, not {shards}");
    let sleepers: Arc<[Sleeper]> = (0..shards).map(|_| Sleeper::default()).collect();
    let horizons: Arc<[Horizon]> = (0..shards).map(|_| Horizon::default()).collect();
    let links = |shard| Links { shard, sleepers: sleepers.clone(), horizons: horizons.clone(), siblings: Vec::new() };
    let mut all: Vec<Links> = (0..shards).map(|n| links(n as u16)).collect();
    for a in 0..shards {
        for b in a + 1..shards {
            let (a_to_b, b_from_a) = ring_with_budget(ring_slots, ring_bytes as u64);
            let (b_to_a, a_from_b) = ring_with_budget(ring_slots, ring_bytes as u64);
            let (a_to_b_interest, b_from_a_interest) = ring(ring_slots);
            let (b_to_a_interest, a_from_b_interest) = ring(ring_slots);
            let (a_starved, b_starved) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
            all[a].siblings.push(Link {
                shard: b as u16,
                messages: (a_to_b, a_from_b),
                interest: (a_to_b_interest, a_from_b_interest),
                starved: (a_starved.clone(), b_starved.clone()),
            });
            all[b].siblings.push(Link {
                shard: a as u16,
                messages: (b_to_a, b_from_a),
                interest: (b_to_a_interest, b_from_a_interest),
                starved: (b_starved, a_starved),
            });
        }
    }
    // Positions follow shard numbers: a shard's own number is left out.
    for links in &mut all {
        links.siblings.sort_by_key(|link| link.shard);
    }
    all
}

/// A connection that may have to be held: slot and id.
pub(crate) type Feeder = (ConnSlot, u64);

/// Where the messages of a connection for one sibling are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// In the ring.
    Passed,
    /// In a spill list: the connection has to wait.
    Held,
    /// Out of the spill list: the connection may go on.
    Released,
}

#[derive(Debug)]
struct Sibling {
    link: Link,
    open: Batch,
    spill: VecDeque<Batch>,
    spill_bytes: usize,
    open_interest: InterestBatch,
    /// Interest that waits for room, and the stamp of the last commit before it.
    spill_interest: VecDeque<(InterestBatch, u64)>,
    /// Connections that put something into `open` or into interest this turn.
    feeders: Vec<Feeder>,
    /// Connections that wait until the spill lists are empty.
    held: Vec<Feeder>,
    /// The sibling's horizon at the last note.
    noted: u64,
    /// Something was put into its rings: it is rung at the end of the turn if it sleeps.
    published: bool,
    /// Its ring may hold batches behind this shard's horizon.
    hidden: bool,
}

/// All links of a shard.
#[derive(Debug)]
pub(crate) struct Siblings {
    shard: u16,
    sleepers: Arc<[Sleeper]>,
    horizons: Arc<[Horizon]>,
    siblings: Vec<Sibling>,
    /// Stamp of the last commit, and how far commits are shown.
    stamp: u64,
    shown: u64,
    interest: InterestBatch,
    /// Emptied batches of spill lists, for reuse.
    spare: Vec<Batch>,
    noted_at: u64,
}

impl Siblings {
    pub(crate) fn new(links: Links) -> Self {
        let siblings = links
            .siblings
            .into_iter()
            .map(|link| Sibling {
                link,
                open: Batch::default(),
                spill: VecDeque::new(),
                spill_bytes: 0,
                open_interest: InterestBatch::default(),
                spill_interest: VecDeque::new(),
                feeders: Vec::new(),
                held: Vec::new(),
                noted: 0,
                published: false,
                hidden: false,
            })
            .collect();
        Self {
            shard: links.shard,
            sleepers: links.sleepers,
            horizons: links.horizons,
            siblings,
            stamp: 0,
            shown: 0,
            interest: InterestBatch::default(),
            spare: Vec::new(),
            noted_at: 0,
        }
    }

    pub(crate) fn shard(&self) -> u16 {
        self.shard
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.siblings.is_empty()
    }

    /// Every sibling.
    pub(crate) fn all(&self) -> SiblingMask {
        SiblingMask::first(self.siblings.len())
    }

    /// Position of another shard, if there is one of that number.
    pub(crate) fn find(&self, shard: u16) -> Option<SiblingPos> {
        (usize::from(shard) <= self.siblings.len() && shard != self.shard).then(|| self.position(shard))
    }

    /// Position of another shard.
    pub(crate) fn position(&self, shard: u16) -> SiblingPos {
        debug_assert_ne!(shard, self.shard);
        SiblingPos::at(usize::from(if shard < self.shard { shard } else { shard - 1 }))
    }

    /// The shard at a position.
    pub(crate) fn shard_at(&self, pos: SiblingPos) -> u16 {
        self.siblings[pos.index()].link.shard
    }

    /// The batch that goes to `pos` at the end of the turn.
    #[inline]
    pub(crate) fn open(&mut self, pos: SiblingPos) -> &mut Batch {
        &mut self.siblings[pos.index()].open
    }

    /// Whether an open batch for the siblings of `mask` is large enough to be committed in mid-turn.
    #[inline]
    pub(crate) fn has_large(&self, mask: SiblingMask) -> bool {
        mask.iter().any(|pos| self.siblings[pos.index()].open.len() >= BATCH_BYTES)
    }

    /// Remembers that `feeder` feeds the siblings of `mask` this turn.
    pub(crate) fn feed(&mut self, mask: SiblingMask, feeder: Feeder) {
        for pos in mask.iter() {
            self.siblings[pos.index()].feeders.push(feeder);
        }
    }

    /// Adds a change of interest, for all siblings.
    pub(crate) fn push_interest(
        &mut self,
        account: AccountNo,
        holder: Option<&Arc<Holder>>,
        old: u32,
        new: u32,
        key: &[u8],
    ) {
        self.interest.push(&SiblingInterest { account, holder, old, new, key });
    }

    /// Publishes the interest gathered so far to every sibling.
    pub(crate) fn commit_interest(&mut self) {
        if self.interest.len() == 0 {
            return;
        }
        for sibling in &mut self.siblings {
            sibling.open_interest.copy_from(&self.interest);
            sibling.drain_interest();
            if !sibling.spill_interest.is_empty() || sibling.link.interest.0.push(&mut sibling.open_interest).is_err() {
                sibling.spill_interest.push_back((std::mem::take(&mut sibling.open_interest), self.stamp));
            } else {
                sibling.published = true;
            }
        }
        self.interest.clear();
    }

    /// Publishes the open batches of all siblings, stamped `now`. Interest has gone before.
    pub(crate) fn commit_messages(&mut self, now: u64) {
        if self.siblings.iter().any(|sibling| !sibling.open.is_empty()) {
            self.stamp = now.max(self.stamp + 1);
        }
        for sibling in &mut self.siblings {
            sibling.commit(self.stamp, &mut self.spare);
        }
        self.show();
    }

    /// Moves the horizon to the last commit of which everything is in the rings, the interest before it included:
    /// whoever sees a message may tell a third shard, which must know what its sender had subscribed to.
    fn show(&mut self) {
        let shown = self.siblings.iter().filter_map(Sibling::waits_behind).min().unwrap_or(self.stamp);
        if shown == self.shown {
            return;
        }
        debug_assert!(shown > self.shown, "the horizon goes from {} to {shown}", self.shown);
        self.shown = shown;
        self.horizons[usize::from(self.shard)].show(shown);
        for sibling in &mut self.siblings {
            sibling.published |= sibling.hidden;
            sibling.hidden &= shown < self.stamp;
        }
    }

    /// Ends the turn towards the siblings. `tell` is called for every connection that fed a sibling, and for every one
    /// that was held for it.
    pub(crate) fn settle(&mut self, mut tell: impl FnMut(Feeder, SiblingPos, Fate)) {
        for (pos, sibling) in self.siblings.iter_mut().enumerate() {
            let pos = SiblingPos::at(pos);
            if sibling.is_spilled() {
                for feeder in sibling.feeders.drain(..) {
                    tell(feeder, pos, Fate::Held);
                    sibling.held.push(feeder);
                }
                // The consumer rings when it has made room; look again, for it may have done so before it saw the
                // flag. The fences on both sides make sure that one of the two sees the other.
                sibling.link.starved.0.store(true, Ordering::Relaxed);
                fence(Ordering::SeqCst);
                sibling.drain_spill(&mut self.spare);
            } else {
                sibling.feeders.drain(..).for_each(|feeder| tell(feeder, pos, Fate::Passed));
            }
            if !sibling.held.is_empty() && !sibling.is_spilled() {
                sibling.link.starved.0.store(false, Ordering::Relaxed);
                for feeder in sibling.held.drain(..) {
                    tell(feeder, pos, Fate::Released);
                }
            }
        }
        self.show();
    }

    /// Rings the siblings that sleep and were sent something. `true` if any sibling was.
    pub(crate) fn ring<I: Io>(&mut self, io: &mut I) -> bool {
        let mut any = false;
        for sibling in &mut self.siblings {
            if std::mem::take(&mut sibling.published) {
                any = true;
                if self.sleepers[usize::from(sibling.link.shard)].needs_wake() {
                    io.ring(sibling.link.shard);
                }
            }
        }
        any
    }

    /// Notes how far the message rings are filled. `true` if there is anything to handle.
    #[inline]
    pub(crate) fn note<I: Io>(&mut self, io: &mut I) -> bool {
        if !self.has_input() {
            return false;
        }
        // The clock is read before the horizons: a batch committed after another one was seen on some socket has a
        // later stamp than this, and waits for the next look even if its sender shows it already.
        self.noted_at = io.now();
        for sibling in &mut self.siblings {
            sibling.noted = self.horizons[usize::from(sibling.link.shard)].mark();
        }
        true
    }

    /// Whether any ring holds something for this shard.
    #[inline]
    pub(crate) fn has_input(&mut self) -> bool {
        let horizons = &self.horizons;
        self.siblings.iter_mut().any(|sibling| {
            let horizon = || horizons[usize::from(sibling.link.shard)].mark();
            sibling.link.messages.1.peek().is_some_and(|batch| batch.stamp <= horizon() || broken(Rule::ShownOneByOne))
                || sibling.link.interest.1.peek().is_some()
        })
    }

    /// Applies all interest that has arrived.
    pub(crate) fn take_interest(&mut self, mut apply: impl FnMut(SiblingPos, SiblingInterest<'_>)) {
        for (pos, sibling) in self.siblings.iter_mut().enumerate() {
            while let Some(batch) = sibling.link.interest.1.peek() {
                for change in batch.changes() {
                    apply(SiblingPos::at(pos), change);
                }
                batch.clear();
                sibling.link.interest.1.release();
                sibling.made_room();
            }
        }
    }

    /// The oldest batch that was noted and not handled yet: its sibling, and the batch taken out of the ring.
    pub(crate) fn next_batch(&mut self) -> Option<(SiblingPos, Batch)> {
        let mut oldest: Option<(usize, u64)> = None;
        for (pos, sibling) in self.siblings.iter_mut().enumerate() {
            let Some(batch) = sibling.link.messages.1.peek() else { continue };
            let stamp = batch.stamp;
            let is_shown = stamp <= sibling.noted || broken(Rule::ShownOneByOne);
            let in_time = stamp <= self.noted_at || broken(Rule::BeyondNote);
            if is_shown && in_time && oldest.is_none_or(|(_, least)| stamp < least && !broken(Rule::RingByRing)) {
                oldest = Some((pos, stamp));
            }
        }
        let (pos, _) = oldest?;
        let consumer = &mut self.siblings[pos].link.messages.1;
        let batch = std::mem::take(consumer.peek().expect("seen above"));
        Some((SiblingPos::at(pos), batch))
    }

    /// Gives a handled batch back to its ring slot, for its buffers to be reused.
    pub(crate) fn finish_batch(&mut self, pos: SiblingPos, mut batch: Batch) {
        batch.clear();
        let sibling = &mut self.siblings[pos.index()];
        let consumer = &mut sibling.link.messages.1;
        *consumer.peek().expect("taken from there") = batch;
        consumer.release();
        sibling.made_room();
    }

    /// Frees the buffers that empty batches keep: called when the shard has been idle for long. There is one for each
    /// slot of each ring.
    pub(crate) fn trim(&mut self) {
        self.spare = Vec::new();
        for sibling in &mut self.siblings {
            sibling.link.messages.0.drop_spares();
            sibling.link.interest.0.drop_spares();
            if sibling.open.is_empty() {
                sibling.open = Batch::default();
            }
        }
    }

    /// Whether anything waits for room in a ring.
    pub(crate) fn is_spilled(&self) -> bool {
        self.siblings.iter().any(Sibling::is_spilled)
    }

    /// Bytes of messages in spill lists.
    #[cfg(test)]
    pub(crate) fn spill_bytes(&self) -> usize {
        self.siblings.iter().map(|sibling| sibling.spill_bytes).sum()
    }

    /// This shard's own flag, for the driver that puts it to sleep.
    pub(crate) fn sleeper(&self) -> &Sleeper {
        &self.sleepers[usize::from(self.shard)]
    }
}

impl Sibling {
    fn is_spilled(&self) -> bool {
        !self.spill.is_empty() || !self.spill_interest.is_empty()
    }

    /// Whether interest waits for room, so that messages would overtake it.
    fn withholds_messages(&self) -> bool {
        !self.spill_interest.is_empty() && !broken(Rule::MessagesBeforeInterest)
    }

    /// Stamp of the last commit before the first thing that waits for room.
    fn waits_behind(&self) -> Option<u64> {
        let message = self.spill.front().map(|batch| batch.stamp - 1);
        let interest = self.spill_interest.front().map(|(_, behind)| *behind);
        let interest = interest.filter(|_| !broken(Rule::MessagesBeforeInterest));
        [message, interest].into_iter().flatten().min()
    }

    /// Puts the open batch into the ring, or behind what waits for room there.
    fn commit(&mut self, stamp: u64, spare: &mut Vec<Batch>) {
        if !self.open.is_empty() {
            self.open.stamp = stamp;
            let must_wait = !self.spill.is_empty() || self.withholds_messages();
            if must_wait || !push(&mut self.link.messages.0, &mut self.open, &mut self.hidden) {
                let full = std::mem::replace(&mut self.open, spare.pop().unwrap_or_default());
                self.spill_bytes += full.len();
                self.spill.push_back(full);
            }
        }
        self.drain_spill(spare);
    }

    /// A ring slot was given back: a producer that waits for room is rung at the end of the turn.
    fn made_room(&mut self) {
        let starved = &self.link.starved.1;
        fence(Ordering::SeqCst);
        if starved.load(Ordering::Relaxed) && starved.swap(false, Ordering::Relaxed) {
            self.published = true;
        }
    }

    fn drain_interest(&mut self) {
        while let Some((batch, _)) = self.spill_interest.front_mut() {
            if self.link.interest.0.push(batch).is_err() {
                break;
            }
            self.published = true;
            self.spill_interest.pop_front();
        }
    }

    fn drain_spill(&mut self, spare: &mut Vec<Batch>) {
        self.drain_interest();
        while !self.withholds_messages()
            && let Some(batch) = self.spill.front_mut()
        {
            let bytes = batch.len();
            if !push(&mut self.link.messages.0, batch, &mut self.hidden) {
                break;
            }
            self.spill_bytes -= bytes;
            if let Some(mut recycled) = self.spill.pop_front()
                && spare.len() < SPARE_BATCHES
            {
                recycled.clear();
                spare.push(recycled);
            }
        }
    }
}

const SPARE_BATCHES: usize = 8;

fn push(ring: &mut Producer<Batch>, batch: &mut Batch, hidden: &mut bool) -> bool {
    let bytes = batch.len() as u64;
    if ring.push_with_bytes(batch, bytes).is_err() {
        return false;
    }
    batch.clear();
    *hidden = true;
    true
}

#[cfg(test)]
#[path = "siblings_tests.rs"]
mod tests;
