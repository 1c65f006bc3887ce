//! Order per key: at most one message of a key waits for its acknowledgement.
//!
//! Each new message is *parked*: it enters the ledger without a delivery, which keeps the ack floor and the retention of its
//! stream right. The lowest message of a key in the ledger is its *head*, and only heads are delivered. The others are chained
//! behind it, and the next takes its place when it leaves the ledger.
//!
//! Keys are in memory only. A record knows a parked message as one with no deliveries, and a consumer that is opened or gets
//! another order asks for the keys of all that it holds, from the lowest on. So followers and backups need none, and earlier
//! versions read the records. Two keys with one hash are taken for one, which costs time and no order.
//!
//! No delivery may leave before its record is [committed](Consumer::commit_deliveries). That record follows the acknowledgement
//! which has released it, so no crash brings a message back after its successor.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, VecDeque, hash_map};

use foldhash::fast::RandomState;

use super::delivery::Want;
use super::ledger::{EntryIndex, Ledger, NEVER, NOBODY, PendingAck};
use super::recipients::members::Members;
use super::state::Consumer;
use crate::base::clock::Tick;
use crate::base::subject::tokens;
use crate::config::queues::{Cause, OrderBy, QueueSettings};
use crate::storage::log::Message;
use crate::wire::headers::header_value;

/// With so many parked messages a consumer takes no more from its stream.
pub(crate) const PARKED_MAX: usize = if cfg!(test) { 200 } else { 100_000 };
/// So many heads are made ready at a time, to spread the cost of a search.
const READY_MAX: usize = 64;
/// So much of a key is kept to name it.
const NAME_BYTES_MAX: usize = 256;

/// The keys of the messages in a ledger.
#[derive(Debug)]
pub(super) struct Keys {
    order_by: OrderBy,
    /// By hash, those that have a head or are in `freed`.
    busy: HashMap<u64, Option<Box<Chain>>, RandomState>,
    /// The hash of each head.
    heads: HashMap<u64, u64, RandomState>,
    /// Heads that are parked.
    ready: BTreeSet<u64>,
    /// Hashes whose heads have left the ledger.
    freed: Vec<u64>,
    /// The keys of all messages below this are known.
    known_below: u64,
    /// Numbers in all chains, and what the chains take on the heap.
    chained: usize,
    chain_bytes: usize,
}

/// What waits behind a head.
#[derive(Debug)]
struct Chain {
    name: Box<[u8]>,
    /// Ascending. Those that have left the ledger are passed over.
    seqs: VecDeque<u64>,
}

/// A key whose messages wait for one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlockedKey<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) head: u64,
    /// Some may have been removed from the stream.
    pub(crate) waiting: usize,
}

impl Chain {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.name.len() + self.seqs.capacity() * size_of::<u64>()
    }
}

impl Keys {
    fn new(order_by: OrderBy) -> Self {
        let (busy, heads, ready, freed) = Default::default();
        Self { order_by, busy, heads, ready, freed, known_below: 0, chained: 0, chain_bytes: 0 }
    }

    pub(super) fn knows(&self, seq: u64) -> bool {
        seq < self.known_below
    }

    pub(super) fn is_ready(&self, seq: u64) -> bool {
        self.ready.contains(&seq)
    }

    pub(super) fn ready_count(&self) -> usize {
        self.ready.len()
    }

    /// A message is parked no longer.
    pub(super) fn unparked(&mut self, seq: u64) {
        self.ready.remove(&seq);
    }

    /// A message has left the ledger.
    pub(super) fn removed(&mut self, seq: u64) {
        if let Some(hash) = self.heads.remove(&seq) {
            self.ready.remove(&seq);
            self.freed.push(hash);
        }
    }

    /// Returns whether the message is the head of its key.
    fn add(&mut self, message: &Message<'_>) -> bool {
        let key = key_of(&self.order_by, message);
        let hash = xxhash_rust::xxh3::xxh3_64(&key);
        self.known_below = message.seq + 1;
        let chain = match self.busy.entry(hash) {
            hash_map::Entry::Occupied(busy) => busy.into_mut(),
            hash_map::Entry::Vacant(free) => {
                free.insert(None);
                self.heads.insert(message.seq, hash);
                return true;
            }
        };
        self.chain_bytes -= chain.as_deref().map_or(0, Chain::bytes);
        let name = &key[..key.len().min(NAME_BYTES_MAX)];
        let chain = chain.get_or_insert_with(|| Box::new(Chain { name: name.into(), seqs: VecDeque::new() }));
        if chain.seqs.len() == chain.seqs.capacity() {
            chain.seqs.reserve_exact(1 + chain.seqs.len() / 4);
        }
        chain.seqs.push_back(message.seq);
        (self.chained, self.chain_bytes) = (self.chained + 1, self.chain_bytes + chain.bytes());
        false
    }

    /// Lets the successors of the messages that have left the ledger follow.
    pub(super) fn release_freed(&mut self, ledger: &mut Ledger) {
        while let Some(hash) = self.freed.pop() {
            self.advance(hash, ledger).into_iter().for_each(|place| self.release(ledger, place));
        }
        self.tidy(ledger);
    }

    /// A message has become a head. One that was under way when the order was set goes on with its wait.
    fn release(&mut self, ledger: &mut Ledger, place: EntryIndex) {
        match *ledger.get(place) {
            entry if !entry.is_parked() => {}
            PendingAck { seq, deliveries: 0, .. } | PendingAck { seq, deadline: NEVER, .. } => {
                _ = self.ready.insert(seq)
            }
            PendingAck { deadline, .. } => ledger.wait(place, deadline),
        }
    }

    /// Gives a key whose head has gone its next one, and returns that.
    fn advance(&mut self, hash: u64, ledger: &Ledger) -> Option<EntryIndex> {
        let hash_map::Entry::Occupied(mut busy) = self.busy.entry(hash) else { unreachable!("a freed key is busy") };
        let next = busy.get_mut().as_deref_mut().and_then(|chain| {
            self.chain_bytes -= chain.bytes();
            let mut taken = std::iter::from_fn(|| chain.seqs.pop_front()).inspect(|_| self.chained -= 1);
            let next = taken.find_map(|seq| ledger.find(seq));
            if chain.seqs.capacity() > 4 * chain.seqs.len() {
                chain.seqs.shrink_to_fit();
            }
            next
        });
        busy.get_mut().take_if(|chain| chain.seqs.is_empty());
        self.chain_bytes += busy.get().as_deref().map_or(0, Chain::bytes);
        match next {
            Some(place) => _ = self.heads.insert(ledger.get(place).seq, hash),
            None => _ = busy.remove(),
        }
        next
    }

    /// Drops the numbers of messages that the stream has removed behind a stuck head, when they are half of all.
    fn tidy(&mut self, ledger: &Ledger) {
        if self.chained <= 2 * ledger.len() {
            return;
        }
        (self.chained, self.chain_bytes) = (0, 0);
        for slot in self.busy.values_mut() {
            let Some(mut chain) = slot.take() else { continue };
            chain.seqs.retain(|seq| ledger.find(*seq).is_some());
            if !chain.seqs.is_empty() {
                chain.seqs.shrink_to_fit();
                (self.chained, self.chain_bytes) = (self.chained + chain.seqs.len(), self.chain_bytes + chain.bytes());
                *slot = Some(chain);
            }
        }
    }

    pub(super) fn shrink(&mut self) {
        self.busy.shrink_to(2 * self.busy.len());
        self.heads.shrink_to(2 * self.heads.len());
        self.freed.shrink_to_fit();
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let slots = self.busy.capacity() + self.heads.capacity() + self.ready.len();
        size_of::<Self>() + slots * size_of::<(u64, u64)>() + self.chain_bytes
    }
}

/// A token or a header that is not there counts as empty.
fn key_of<'a>(order_by: &OrderBy, message: &Message<'a>) -> Cow<'a, [u8]> {
    let token = |position: &u8| tokens(message.subject).nth(usize::from(position - 1)).unwrap_or_default();
    match order_by {
        OrderBy::Subject => message.subject.into(),
        OrderBy::Tokens(positions) => match &positions[..] {
            [position] => token(position).into(),
            positions => Vec::from_iter(positions.iter().map(token)).join(&b'.').into(),
        },
        OrderBy::Header(name) => header_value(message.headers, name).unwrap_or_default().into(),
    }
}

/// Takes a message from whoever has it, until its key is free. A dead letter waits as it is.
fn park(ledger: &mut Ledger, members: &mut Members, place: EntryIndex) {
    if !ledger.get(place).is_dead() {
        members.disown(ledger.get_mut(place));
        ledger.park(place);
    }
}

impl Consumer {
    /// Puts these into force, also for the messages that it holds. Not recorded: they are set again after each opening.
    pub(crate) fn set_queue_settings(&mut self, settings: &QueueSettings) {
        if self.keys.as_ref().map(|keys| &keys.order_by) != settings.order_by.as_ref() {
            self.keys = settings.order_by.clone().map(|order_by| Box::new(Keys::new(order_by)));
            self.forget_keys();
        }
        let unwanted = self.redelivery.dead.set_causes(settings.causes(), &self.redelivery.exhausted);
        unwanted.into_iter().for_each(|seq| self.abandon_dead_letter(seq));
        if self.redelivery.dead.takes(Cause::MaxDeliver) {
            // What is used up waits neither for a worker nor for those who listen to advisories.
            self.redelivery.gives_up_from = Some(Tick::MIN);
        }
    }

    #[inline]
    pub(crate) fn is_ordered(&self) -> bool {
        self.keys.is_some()
    }

    /// The key with the oldest head that others wait for. At the limit, the one that is most to blame for that.
    pub(crate) fn blocked_key(&self) -> Option<BlockedKey<'_>> {
        let keys = self.keys.as_ref()?;
        let chains = keys.heads.iter().filter_map(|(head, hash)| Some((*head, keys.busy[hash].as_deref()?)));
        let chains = chains.filter(|(_, chain)| chain.seqs.iter().rev().any(|seq| self.ledger.find(*seq).is_some()));
        let weight = |chain: &Chain| if self.ledger.parked() >= PARKED_MAX { chain.seqs.len() } else { 0 };
        let (head, chain) = chains.max_by_key(|(head, chain)| (weight(chain), Reverse(*head)))?;
        Some(BlockedKey { name: &chain.name, head, waiting: chain.seqs.len().min(self.ledger.parked()) })
    }

    /// Begins again to learn the keys. Without an order, what is parked goes on.
    pub(super) fn forget_keys(&mut self) {
        let Self { keys, ledger, members, redelivery, .. } = self;
        keys.iter_mut().for_each(|keys| **keys = Keys::new(keys.order_by.clone()));
        let changes = |entry: &&PendingAck| if keys.is_some() { entry.deliveries == 0 } else { entry.is_parked() };
        for seq in Vec::from_iter(ledger.iter().filter(changes).map(|entry| entry.seq)) {
            let place = ledger.find(seq).expect("it was there a moment ago");
            if keys.is_some() {
                park(ledger, members, place);
            } else if ledger.queue(place) {
                redelivery.enqueue(seq, ledger);
            }
        }
    }

    /// The answer to [`Want::Key`] and [`Want::NextKey`]. Returns whether, after the latter, the next new message is welcome too.
    pub(crate) fn learn_key(&mut self, message: &Message<'_>) -> bool {
        let seq = message.seq;
        if self.ledger.last_seq().is_none_or(|last| last < seq) {
            if self.each.pop_first().is_none() {
                self.next_seq = seq + 1;
            }
            self.num_pending -= 1;
            self.delivered.stream_seq = self.delivered.stream_seq.max(seq);
            // The lowest number that its first delivery can have keeps the floor right.
            let consumer_seq = self.delivered.consumer_seq + 1;
            self.ledger.push(PendingAck::new(seq, consumer_seq, NEVER, 0, NOBODY));
            self.changes.moved();
            self.changes.delivered(seq, consumer_seq);
            self.changes.again(seq, 0);
        }
        let place = self.ledger.find(seq).expect("it was asked for, or has just been entered");
        let keys = self.keys.as_mut().expect("only a consumer with an order asks for keys");
        let is_head = keys.add(message);
        if !is_head || self.ledger.get(place).deliveries == 0 {
            park(&mut self.ledger, &mut self.members, place);
        }
        if is_head {
            keys.release(&mut self.ledger, place);
        }
        self.num_pending > 0 && self.ledger.parked() < PARKED_MAX && keys.ready.len() < READY_MAX
    }

    /// [`Consumer::next`] when no redelivery is due: the oldest head, else the keys that lead to more of them.
    pub(super) fn next_by_key(&mut self) -> Want {
        let keys = self.keys.as_mut().expect("the caller has looked");
        keys.release_freed(&mut self.ledger);
        let ready = keys.ready.first().copied();
        let has_unknown = self.ledger.last_seq().is_some_and(|last| !keys.knows(last));
        let unknown = has_unknown.then(|| self.ledger.iter_from(keys.known_below).next()).flatten().map(|it| it.seq);
        let has_work = ready.is_some() || self.num_pending > 0 && self.ledger.parked() < PARKED_MAX;
        let to = (has_work && !self.is_full()).then(|| self.choose_taker_new()).flatten();
        match (ready, unknown, to) {
            (Some(seq), _, Some(to)) if self.numbers.may_take(&mut self.changes) => Want::Again { seq, to },
            (_, Some(seq), _) => Want::Key { seq },
            (None, None, Some(_)) => {
                self.each.first().map_or(Want::NextKey { from: self.next_seq }, |&seq| Want::Key { seq })
            }
            _ => {
                if !has_work && self.ledger.queued() == 0 && !self.is_full() {
                    self.end_no_wait_requests();
                }
                Want::Nothing
            }
        }
    }
}
