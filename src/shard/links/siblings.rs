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
//! - A turn costs nothing for a sibling that takes no part in it: masks say who has an open batch, who waits, and whose
//!   rings may hold something.
//! - Interest goes to all siblings, but wakes only those that may have to act on it at once ([`topics_of`]). The others
//!   apply it before they next route a message, and are woken when it has filled half of their ring.
//!
//! Bounds: `ring_slots` batches and `ring_bytes` per direction in rings. A spill list holds at most what the
//! connections read in one turn after it became non-empty (64 KiB each), and what ring input brings about: answers, and
//! queue messages that are passed on.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};

use foldhash::fast::FixedState;

use super::batch::{Batch, InterestBatch, SiblingInterest};
use crate::auth::AccountNo;
use crate::auth::rights::permissions::Permissions;
use crate::base::ring::{Consumer, Horizon, Producer, Senders, Sleeper, ring, ring_with_budget};
use crate::base::subject::has_wildcard;
use crate::config::values::SHARDS_MAX;
use crate::shard::connection::conn::Sub;
use crate::shard::io::Io;
use crate::shard::links::masks::{SiblingMask, SiblingPos};
use crate::shard::neighbours::descriptor::Holder;
use crate::shard::routing::tally::{join_key, split_key};
use crate::shard::routing::traced::Scope;
use crate::shard::rules::{Rule, broken};
use crate::shard::slots::ConnSlot;

/// An open batch is committed when it has grown to this, so that the receiver starts while the turn goes on.
const BATCH_BYTES: usize = if cfg!(test) { 1 << 10 } else { 64 << 10 };

/// Siblings are woken for interest when so much of it waits for them, which bounds the delay of their next turn.
const WAITING_INTEREST_BYTES: usize = 16 << 10;
/// Emptied batches that are kept for reuse, beside two for each sibling.
const SPARE_BATCHES: usize = 32;

/// One shard's ends of the mesh.
#[derive(Debug)]
pub struct MeshEnds {
    pub(crate) shard: u16,
    /// By shard.
    posts: Arc<[Post]>,
    ring_slots: usize,
    siblings: Vec<Link>,
}

/// What all other shards share with one.
#[derive(Debug, Default)]
struct Post {
    sleeper: Sleeper,
    /// How far its batches may be taken, as a stamp.
    horizon: Horizon,
    /// By their positions among its siblings.
    senders: Senders,
}

/// A free slot holds nothing, so that memory grows with the traffic and not with the square of the shards.
type Rings<T> = (Producer<Option<T>>, Consumer<Option<T>>);

#[derive(Debug)]
struct Link {
    shard: u16,
    messages: Rings<Box<Batch>>,
    interest: Rings<Arc<InterestBatch>>,
    /// Set by the producer that waits for room: towards the sibling, from the sibling.
    starved: (Arc<AtomicBool>, Arc<AtomicBool>),
}

/// Builds the rings between `shards` shards.
///
/// # Panics
/// If `shards` is 0 or above [`SHARDS_MAX`].
#[must_use]
pub fn mesh(shards: usize, ring_slots: usize, ring_bytes: usize) -> Vec<MeshEnds> {
    assert!((1..=SHARDS_MAX).contains(&shards), "between 1 and {SHARDS_MAX} shards, not {shards}");
    let posts: Arc<[Post]> = (0..shards).map(|_| Post::default()).collect();
    let links = |shard| MeshEnds { shard, posts: posts.clone(), ring_slots, siblings: Vec::new() };
    let mut all: Vec<MeshEnds> = (0..shards).map(|n| links(n as u16)).collect();
    // In this order positions follow shard numbers: a shard's own number is left out.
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
    open: Option<Box<Batch>>,
    spill: VecDeque<Box<Batch>>,
    /// Interest that waits for room, and the stamp of the last commit before it.
    spill_interest: VecDeque<(Arc<InterestBatch>, u64)>,
    /// Connections that put something into `open` or into interest this turn.
    feeders: Vec<Feeder>,
    /// Connections that wait until the spill lists are empty.
    held: Vec<Feeder>,
    /// The sibling's horizon at the last note.
    noted: u64,
}

/// All links of a shard.
#[derive(Debug, Default)]
pub(crate) struct Siblings {
    shard: u16,
    posts: Arc<[Post]>,
    siblings: Vec<Sibling>,
    /// Those with an open batch.
    filled: SiblingMask,
    /// Those with feeders, or connections that are held.
    fed: SiblingMask,
    /// Those with anything in a spill list.
    spilled: SiblingMask,
    /// Those whose rings may hold batches behind this shard's horizon.
    hidden: SiblingMask,
    /// Those that are rung at the end of the turn if they sleep, and those that are if they want one of `topics`.
    to_wake: SiblingMask,
    to_tell: SiblingMask,
    topics: u64,
    /// Those whose rings may hold something for this shard.
    heard: SiblingMask,
    /// Stamp of the last commit, and how far commits are shown.
    stamp: u64,
    shown: u64,
    interest: InterestBatch,
    /// Batches and bytes of interest since all siblings were last woken for it.
    waiting_interest: (usize, usize),
    ring_slots: usize,
    /// Emptied batches, last in first out so that they are warm.
    #[expect(clippy::vec_box, reason = "they travel as boxes")]
    spare: Vec<Box<Batch>>,
    noted_at: u64,
}

impl Siblings {
    pub(crate) fn new(links: MeshEnds) -> Self {
        let sibling = |link| Sibling {
            link,
            open: None,
            spill: VecDeque::new(),
            spill_interest: VecDeque::new(),
            feeders: Vec::new(),
            held: Vec::new(),
            noted: 0,
        };
        let MeshEnds { shard, posts, ring_slots, siblings } = links;
        Self { shard, posts, ring_slots, siblings: siblings.into_iter().map(sibling).collect(), ..Self::default() }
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
        position_among(self.shard, shard)
    }

    /// The shard at a position.
    pub(crate) fn shard_at(&self, pos: SiblingPos) -> u16 {
        self.siblings[pos.index()].link.shard
    }

    fn post(&self, pos: SiblingPos) -> &Post {
        &self.posts[usize::from(self.shard_at(pos))]
    }

    fn own_post(&self) -> &Post {
        &self.posts[usize::from(self.shard)]
    }

    /// The batch that goes to `pos` at the end of the turn.
    #[inline]
    pub(crate) fn open(&mut self, pos: SiblingPos) -> &mut Batch {
        self.siblings[pos.index()].open.get_or_insert_with(|| {
            self.filled |= pos;
            self.spare.pop().unwrap_or_default()
        })
    }

    /// Notes the ends of the open batches.
    pub(crate) fn mark(&self, marks: &mut Vec<usize>) {
        marks.clear();
        marks.extend(self.siblings.iter().map(|sibling| sibling.open.as_ref().map_or(0, |batch| batch.end())));
    }

    /// Puts what each batch has gained since `marks` into a `scope`. There must have been no commit in between.
    pub(crate) fn enclose(&mut self, marks: &[usize], mut scope: impl FnMut() -> Scope) {
        for (sibling, &mark) in self.siblings.iter_mut().zip(marks) {
            if let Some(batch) = sibling.open.as_mut().filter(|batch| batch.end() > mark) {
                batch.enclose(mark, scope());
            }
        }
    }

    /// Whether an open batch for the siblings of `mask` is large enough to be committed in mid-turn.
    #[inline]
    pub(crate) fn has_large(&self, mask: SiblingMask) -> bool {
        let open = |pos: SiblingPos| self.siblings[pos.index()].open.as_ref();
        (mask & self.filled).iter().filter_map(open).any(|batch| batch.len() >= BATCH_BYTES)
    }

    /// Remembers that `feeder` feeds the siblings of `mask` this turn.
    pub(crate) fn feed(&mut self, mask: SiblingMask, feeder: Feeder) {
        self.fed |= mask;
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
        self.interest.push(&SiblingInterest { account, holder, filter: None, old, new, key });
    }

    /// The rules of its client begin or cease to apply to a subscription. That is told if they filter a member of a queue group.
    pub(crate) fn push_filter(
        &mut self,
        account: AccountNo,
        sub: &Sub,
        filter: Option<&Arc<Permissions>>,
        begins: bool,
    ) {
        if sub.is_filtered && sub.queue.is_some() && filter.is_some() && !self.is_empty() {
            let (old, new, key) =
                (u32::from(!begins), u32::from(begins), &join_key(&sub.subject, sub.queue.as_deref()));
            self.interest.push(&SiblingInterest { account, holder: None, filter, old, new, key });
        }
    }

    /// Publishes the interest gathered so far to every sibling.
    pub(crate) fn commit_interest(&mut self) {
        if self.interest.len() == 0 {
            return;
        }
        let batch = Arc::new(std::mem::take(&mut self.interest));
        self.topics |= batch.changes().fold(0, |topics, change| topics | topics_of(split_key(change.key).0));
        for pos in self.all().iter() {
            self.siblings[pos.index()].spill_interest.push_back((batch.clone(), self.stamp));
            self.drain_spill(pos);
        }
        let (batches, bytes) = (self.waiting_interest.0 + 1, self.waiting_interest.1 + batch.len());
        self.waiting_interest = (batches, bytes);
        if batches >= self.ring_slots / 2 || bytes >= WAITING_INTEREST_BYTES {
            self.waiting_interest = (0, 0);
            self.to_wake = self.all();
        }
    }

    /// Publishes the open batches of all siblings, stamped `now`. Interest has gone before.
    pub(crate) fn commit_messages(&mut self, now: u64) {
        let filled = std::mem::take(&mut self.filled);
        if !filled.is_empty() {
            self.stamp = now.max(self.stamp + 1);
        }
        for pos in (filled | self.spilled).iter() {
            let sibling = &mut self.siblings[pos.index()];
            if let Some(mut batch) = sibling.open.take() {
                batch.stamp = self.stamp;
                sibling.spill.push_back(batch);
            }
            self.drain_spill(pos);
        }
        self.show();
    }

    /// Moves what waits for a sibling into its rings, as far as they have room.
    fn drain_spill(&mut self, pos: SiblingPos) {
        let spare_max = SPARE_BATCHES + 2 * self.siblings.len();
        let sibling = &mut self.siblings[pos.index()];
        let has_told = sibling.push_interest();
        let has_sent = sibling.push_messages(|batch| {
            if self.spare.len() < spare_max {
                self.spare.push(batch);
            }
        });
        let was_spilled = self.spilled.has(pos);
        self.spilled = if sibling.is_spilled() { self.spilled | pos } else { self.spilled - pos };
        if has_told {
            // Interest that has had to wait may have filled the ring again.
            *if was_spilled { &mut self.to_wake } else { &mut self.to_tell } |= pos;
        }
        if has_sent {
            self.hidden |= pos;
        }
        if has_told || has_sent {
            self.post(pos).senders.add(position_among(self.shard_at(pos), self.shard).0);
        }
    }

    /// Moves the horizon to the last commit of which everything is in the rings, the interest before it included:
    /// whoever sees a message may tell a third shard, which must know what its sender had subscribed to.
    fn show(&mut self) {
        let waiting = self.spilled.iter().filter_map(|pos| self.siblings[pos.index()].waits_behind());
        let shown = waiting.min().unwrap_or(self.stamp);
        if shown == self.shown {
            return;
        }
        debug_assert!(shown > self.shown, "the horizon goes from {} to {shown}", self.shown);
        self.shown = shown;
        self.own_post().horizon.show(shown);
        self.to_wake |= self.hidden;
        if shown == self.stamp {
            self.hidden = SiblingMask::NONE;
        }
    }

    /// Ends the turn towards the siblings. `tell` is called for every connection that fed a sibling, and for every one
    /// that was held for it.
    pub(crate) fn settle(&mut self, mut tell: impl FnMut(Feeder, SiblingPos, Fate)) {
        for pos in (self.fed | self.spilled).iter() {
            let sibling = &mut self.siblings[pos.index()];
            if sibling.is_spilled() {
                for feeder in sibling.feeders.drain(..) {
                    tell(feeder, pos, Fate::Held);
                    sibling.held.push(feeder);
                }
                // The consumer rings when it has made room; look again, for it may have done so before it saw the
                // flag. The fences on both sides make sure that one of the two sees the other.
                sibling.link.starved.0.store(true, Ordering::Relaxed);
                fence(Ordering::SeqCst);
                self.drain_spill(pos);
            } else {
                sibling.feeders.drain(..).for_each(|feeder| tell(feeder, pos, Fate::Passed));
            }
            let sibling = &mut self.siblings[pos.index()];
            if !sibling.held.is_empty() && !sibling.is_spilled() {
                sibling.link.starved.0.store(false, Ordering::Relaxed);
                for feeder in sibling.held.drain(..) {
                    tell(feeder, pos, Fate::Released);
                }
            }
            if sibling.held.is_empty() {
                self.fed -= pos;
            }
        }
        self.show();
    }

    /// Rings the siblings that sleep and were sent something. `true` if any sibling was.
    pub(crate) fn ring<I: Io>(&mut self, io: &mut I) -> bool {
        let (to_wake, topics) = (std::mem::take(&mut self.to_wake), std::mem::take(&mut self.topics));
        let sent = to_wake | std::mem::take(&mut self.to_tell);
        for pos in sent.iter() {
            let sleeper = &self.post(pos).sleeper;
            let needs_wake = if to_wake.has(pos) { sleeper.needs_wake() } else { sleeper.needs_wake_for(topics) };
            if needs_wake {
                io.ring(self.shard_at(pos));
            }
        }
        !sent.is_empty()
    }

    /// Learns who has sent something.
    #[inline]
    fn listen(&mut self) {
        self.heard |= SiblingMask::of_bits(self.own_post().senders.take());
    }

    /// Notes how far the message rings are filled. `true` if there is anything to handle.
    #[inline]
    pub(crate) fn note<I: Io>(&mut self, io: &mut I) -> bool {
        if !self.has_input() {
            return false;
        }
        // The clock is read before senders and horizons: a batch committed after another one was seen on some socket
        // has a later stamp than this, and waits for the next look even if its sender shows it already.
        self.noted_at = io.now();
        self.listen();
        for pos in self.heard.iter() {
            self.siblings[pos.index()].noted = self.post(pos).horizon.mark();
        }
        true
    }

    /// Whether any ring holds something for this shard.
    #[inline]
    pub(crate) fn has_input(&mut self) -> bool {
        let (messages, interest) = self.input();
        messages || interest
    }

    /// Whether rings hold messages that may be taken, and whether they hold interest.
    #[inline]
    pub(crate) fn input(&mut self) -> (bool, bool) {
        self.listen();
        let (mut messages, mut interest) = (false, false);
        for pos in self.heard.iter() {
            let sibling = &mut self.siblings[pos.index()];
            let (stamp, has_interest) = (sibling.next_stamp(), sibling.link.interest.1.peek().is_some());
            if stamp.is_none() && !has_interest {
                self.heard -= pos;
            }
            messages |= stamp.is_some_and(|at| at <= self.post(pos).horizon.mark() || broken(Rule::ShownOneByOne));
            interest |= has_interest;
        }
        (messages, interest)
    }

    /// Applies all interest that has arrived.
    pub(crate) fn take_interest(&mut self, mut apply: impl FnMut(SiblingPos, SiblingInterest<'_>)) {
        self.listen();
        for pos in self.heard.iter() {
            while let Some(batch) = self.siblings[pos.index()].link.interest.1.peek().and_then(Option::take) {
                batch.changes().for_each(|change| apply(pos, change));
                self.siblings[pos.index()].link.interest.1.release();
                self.made_room(pos);
            }
        }
    }

    /// The oldest batch that was noted and not handled yet: its sibling, and the batch taken out of the ring.
    pub(crate) fn next_batch(&mut self) -> Option<(SiblingPos, Box<Batch>)> {
        let mut oldest: Option<(SiblingPos, u64)> = None;
        for pos in self.heard.iter() {
            let sibling = &mut self.siblings[pos.index()];
            let Some(stamp) = sibling.next_stamp() else { continue };
            let is_shown = stamp <= sibling.noted || broken(Rule::ShownOneByOne);
            let in_time = stamp <= self.noted_at || broken(Rule::BeyondNote);
            if is_shown && in_time && oldest.is_none_or(|(_, least)| stamp < least && !broken(Rule::RingByRing)) {
                oldest = Some((pos, stamp));
            }
        }
        let (pos, _) = oldest?;
        Some((pos, self.siblings[pos.index()].link.messages.1.peek().and_then(Option::take).expect("seen above")))
    }

    /// Gives a handled batch back to its ring slot, for its sender to use it again.
    pub(crate) fn finish_batch(&mut self, pos: SiblingPos, mut batch: Box<Batch>) {
        batch.clear();
        let consumer = &mut self.siblings[pos.index()].link.messages.1;
        *consumer.peek().expect("taken from there") = Some(batch);
        consumer.release();
        self.made_room(pos);
    }

    /// A ring slot was given back: a producer that waits for room is rung at the end of the turn.
    fn made_room(&mut self, pos: SiblingPos) {
        let starved = &self.siblings[pos.index()].link.starved.1;
        fence(Ordering::SeqCst);
        if starved.load(Ordering::Relaxed) && starved.swap(false, Ordering::Relaxed) {
            self.to_wake |= pos;
        }
    }

    /// Frees the batches that are kept for reuse: called when the shard has been idle for long.
    pub(crate) fn trim(&mut self) {
        self.spare = Vec::new();
        for sibling in &mut self.siblings {
            sibling.link.messages.0.reclaim(drop);
        }
    }

    /// Whether anything waits for room in a ring.
    #[inline]
    pub(crate) fn is_spilled(&self) -> bool {
        !self.spilled.is_empty()
    }

    /// Bytes of messages in spill lists.
    #[cfg(test)]
    pub(crate) fn spill_bytes(&self) -> usize {
        self.siblings.iter().flat_map(|sibling| &sibling.spill).map(|batch| batch.len()).sum()
    }

    /// This shard's own flag, for the driver that puts it to sleep.
    pub(crate) fn sleeper(&self) -> &Sleeper {
        &self.own_post().sleeper
    }
}

/// The [topics](Sleeper::set_topics) of interest in a pattern: one by its hash for a literal subject, else all.
pub(crate) fn topics_of(pattern: &[u8]) -> u64 {
    if has_wildcard(pattern) { u64::MAX } else { 1 << (FixedState::default().hash_one(pattern) % 64) }
}

/// Where `shard` stands among the siblings of `own`.
fn position_among(own: u16, shard: u16) -> SiblingPos {
    debug_assert_ne!(shard, own);
    SiblingPos::at(usize::from(if shard < own { shard } else { shard - 1 }))
}

impl Sibling {
    fn is_spilled(&self) -> bool {
        !self.spill.is_empty() || !self.spill_interest.is_empty()
    }

    /// Stamp of the last commit before the first thing that waits for room.
    fn waits_behind(&self) -> Option<u64> {
        let message = self.spill.front().map(|batch| batch.stamp - 1);
        let interest = self.spill_interest.front().map(|(_, behind)| *behind);
        let interest = interest.filter(|_| !broken(Rule::MessagesBeforeInterest));
        [message, interest].into_iter().flatten().min()
    }

    /// Stamp of the next batch from this sibling.
    #[inline]
    fn next_stamp(&mut self) -> Option<u64> {
        Some(self.link.messages.1.peek()?.as_ref()?.stamp)
    }

    /// Moves interest into its ring. `true` if any has found room.
    fn push_interest(&mut self) -> bool {
        let (ring, before) = (&mut self.link.interest.0, self.spill_interest.len());
        while !self.spill_interest.is_empty() && ring.has_room(0) {
            ring.push(&mut self.spill_interest.pop_front().map(|(batch, _)| batch)).expect("it has room");
        }
        self.spill_interest.len() < before
    }

    /// The same for messages, unless they would overtake interest. Batches that the sibling has handled go to `reuse`.
    fn push_messages(&mut self, mut reuse: impl FnMut(Box<Batch>)) -> bool {
        if self.spill.is_empty() || !self.spill_interest.is_empty() && !broken(Rule::MessagesBeforeInterest) {
            return false;
        }
        let (ring, before) = (&mut self.link.messages.0, self.spill.len());
        ring.reclaim(|batch| batch.into_iter().for_each(&mut reuse));
        while let Some(bytes) = self.spill.front().map(|batch| batch.len() as u64).filter(|it| ring.has_room(*it)) {
            let mut item = self.spill.pop_front();
            ring.push_with_bytes(&mut item, bytes).expect("it has room");
            item.into_iter().for_each(&mut reuse);
        }
        self.spill.len() < before
    }
}

#[cfg(test)]
#[path = "siblings_tests.rs"]
mod tests;
