//! What travels between shards: batches of items in a flat buffer, large bodies beside it.
//!
//! One ring slot holds one batch, whose buffers its sender uses again. Item layout, little endian:
//!
//! | bytes | message | no responders | stall | refusal | relay |
//! |---|---|---|---|---|---|
//! | 0 | kind 0 | kind 1 | kind 2 | kind 4 | kind 5 |
//! | 1 | flags | 0 | milliseconds | 0 | flags |
//! | 2–3 | number of queue groups | 0 | 0 | 0 | 0 |
//! | 4–7 | account | account | 0 | 0 | 0 |
//! | 8–9, 12–15, 16–23 | origin: shard, connection, connection id | the same | the same | the same | the same |
//! | 24–27 | subject bytes | subject bytes | 0 | 0 | 0 |
//! | 28–31 | reply bytes | reply bytes | 0 | 0 | 0 |
//! | 32–35 | header bytes | 0 | 0 | 0 | 0 |
//! | 36–39 | argument bytes | 0 | 0 | 0 | 0 |
//! | 40–43 | body bytes | 0 | 0 | 0 | body bytes |
//! | 44– | share, trail, destination, groups, subject, arguments, body | subject, reply | | share | body |
//!
//! A share has 12 bytes and stands in a message that has one; a trail has 9, in a message that was passed on. A group
//! is `u32` length and name, and so is the destination of a message for subscribers of another subject than its own; an answer to another account has no groups, but may have one entry that says who gives it.
//! The groups of a message from another server are followed by a trailer (`neighbours/rerouting.rs`). The body is not here if it is shared.
//!
//! A signal is laid out like a stall without an origin: kind 6, then its place among the signals of the batch as `u64`.
//!
//! The items of a traced message stand between two marks, laid out like stalls without an origin: kind 8, whose first
//! length is the place of the trace among those of the batch, and kind 9.
//!
//! A burst is of kind 7, with flags, account and origin. Its last three lengths are the bytes of what follows: the address of a
//! neighbour if it is for one, its table, and its commands unless they are shared.
//!
//! A run of deliveries is of kind 10, with account and origin. Its first and last lengths are the bytes of its destination
//! and of its records, which follow.
//!
//! A message for plain subscriptions only, of the same account and origin as the message before it, has a shorter form:
//! kind 3, flags, and the five lengths of bytes 24–43 as `u16`; then subject, arguments, body.

use std::sync::Arc;

use bytes::Bytes;

use crate::auth::AccountNo;
use crate::auth::rights::permissions::Permissions;
use crate::shard::links::masks::ShardMask;
use crate::shard::neighbours::descriptor::{Address, Holder};
use crate::shard::routing::traced::Scope;
/// Where a message was published.
pub(crate) use crate::shard::service::Source as Origin;
use crate::shard::service::signals::Signal;
use crate::shard::service::{DeliveryRun, ReturnPath};
use crate::shard::slots::ConnSlot;
use crate::wire::burst::Burst;
use crate::wire::message::{Message, Tail};

/// A ring item: what one shard has for another at the end of a turn.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    /// When it was committed, nanoseconds of the shared clock. Receivers merge their rings by it.
    pub(crate) stamp: u64,
    bytes: Vec<u8>,
    blocks: Vec<Bytes>,
    block_bytes: usize,
    scopes: Vec<Scope>,
    signals: Vec<Signal>,
    /// Of the pull requests in it that have come through imports, by account and reply subject.
    pub(crate) return_paths: Vec<((AccountNo, Vec<u8>), ReturnPath)>,
    /// Account and origin of the last message.
    last: Option<(AccountNo, Origin)>,
}

/// How a message is to be treated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MessageFlags {
    /// Deliver to plain subscriptions.
    pub(crate) plain: bool,
    /// The reply to the publisher if nobody here takes the message.
    pub(crate) no_takers: NoTakersReply,
    /// It answers a request that was passed on to another account, and that the receiving shard remembers.
    pub(crate) answer: bool,
    /// It is for other servers: in place of queue groups it has an itinerary (`neighbours/delivery.rs`).
    pub(crate) remote: bool,
    /// Where it has been.
    pub(crate) trail: Trail,
}

/// Whether the publisher of a message gets a reply, a 503, if nobody takes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum NoTakersReply {
    #[default]
    Unwanted,
    /// Yes, and this shard is the only destination: it decides.
    FromOne,
    /// Yes, if all destinations of the request refuse it; this one answers for a share.
    FromAll(Share),
}

/// The part of a request that one destination answers for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Share {
    /// Number of the request on the shard of its origin.
    pub(crate) inquiry: u64,
    /// The weights of all destinations are what the origin waits for. Who passes the message on to several divides it.
    pub(crate) weight: u32,
}

impl Share {
    fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.inquiry.to_le_bytes());
        out.extend_from_slice(&self.weight.to_le_bytes());
    }

    fn read(raw: &[u8]) -> Self {
        let (inquiry, weight) = raw.split_at(8);
        Self { inquiry: number(inquiry), weight: number(weight) as u32 }
    }
}

/// Little endian.
fn number(raw: &[u8]) -> u64 {
    raw.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

/// Where a queue message has been before: it is passed on until a member takes it or all shards have been asked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Trail {
    /// How many shards have passed it on since their members had left, at most [`HOPS_MAX`].
    pub(crate) hops: u8,
    /// Shards with members that do not take it. It does not come there again.
    pub(crate) refused: ShardMask,
}

impl Trail {
    /// After a shard whose members have left; `None` if there were too many.
    pub(crate) fn past(self) -> Option<Self> {
        (self.hops < HOPS_MAX).then(|| Self { hops: self.hops + 1, ..self })
    }

    /// After `shard`, whose members do not take it.
    pub(crate) fn refused_by(self, shard: u16) -> Self {
        Self { refused: self.refused.with(shard), ..self }
    }

    fn write(self, out: &mut Vec<u8>) {
        out.push(self.hops);
        out.extend_from_slice(&self.refused.0.to_le_bytes());
    }

    fn read(raw: &[u8]) -> Self {
        Self { hops: raw[0], refused: ShardMask(number(&raw[1..])) }
    }
}

impl MessageFlags {
    fn from_bits(bits: u8) -> Self {
        Self {
            plain: bits & PLAIN != 0,
            no_takers: if bits & WANTS_503 != 0 { NoTakersReply::FromOne } else { NoTakersReply::Unwanted },
            answer: bits & ANSWER != 0,
            remote: bits & REMOTE != 0,
            trail: Trail::default(),
        }
    }
}

/// Who gets a burst on the receiving shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BurstTarget {
    /// The plain ones. With `wants_503`, requests are treated as [`NoTakersReply::FromOne`] says.
    Subscriptions { wants_503: bool },
    /// Another server.
    Neighbour(Address),
}

/// An item as the receiver sees it.
#[derive(Debug)]
pub(crate) enum BatchItem<'a> {
    /// Deliver this.
    Message { account: AccountNo, origin: Origin, flags: MessageFlags, queues: QueueNames<'a>, message: Message<'a> },
    /// Deliver these.
    Burst { account: AccountNo, origin: Origin, target: BurstTarget, burst: Burst<'a> },
    /// Nobody took the request.
    NoResponders { account: AccountNo, origin: Origin, subject: &'a [u8], reply: &'a [u8] },
    /// Deliver these messages of a service to plain subscriptions.
    Deliveries { account: AccountNo, origin: Origin, run: DeliveryRun<'a> },
    /// Read this connection more slowly.
    Stall { origin: Origin, millis: u8 },
    /// Flow control between a connection and a service.
    Signal(Signal),
    /// One of several destinations of a request has no taker.
    Refusal { share: Share },
    /// A text from the sender's service to the one here, caused by a message from `origin`.
    Relay { origin: Origin, said: &'a [u8] },
    /// What follows is traced, in this scope.
    TraceBegins(&'a Scope),
    /// What follows is not.
    TraceEnds,
}

/// Names of queue groups in an item.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueNames<'a> {
    bytes: &'a [u8],
}

impl QueueNames<'_> {
    pub(crate) const NONE: Self = Self { bytes: &[] };

    pub(crate) fn is_empty(self) -> bool {
        self.bytes.is_empty()
    }
}

impl<'a> Iterator for QueueNames<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let (len, rest) = self.bytes.split_first_chunk()?;
        let (name, rest) = rest.split_at(u32::from_le_bytes(*len) as usize);
        self.bytes = rest;
        Some(name)
    }
}

const HEADER_BYTES: usize = 44;
const SHORT_HEADER_BYTES: usize = 12;
const PLAIN: u8 = 1;
const WANTS_503: u8 = 2;
const SHARED: u8 = 4;
const ANSWER: u8 = 8;
const PASSED_ON: u8 = 16;
const HAS_SHARE: u8 = 32;
const ADDRESSED: u8 = 64;
const REMOTE: u8 = 128;
const TRAIL_BYTES: usize = 9;
const SHARE_BYTES: usize = 12;
/// Most shards in a row whose members have left while a message was on its way to them.
const HOPS_MAX: u8 = 15;

/// Bodies above this are handed over by reference instead of being copied into the batch.
pub(crate) const INLINE_BODY_MAX: usize = if cfg!(test) { 512 } else { 8 << 10 };

struct Header {
    kind: u8,
    flags: u8,
    queues: u16,
    account: AccountNo,
    origin: Origin,
    lengths: [usize; 5],
}

impl Header {
    /// Of an item that has no account and no texts.
    fn without_account(kind: u8, flags: u8, origin: Origin) -> Self {
        Self { kind, flags, queues: 0, account: AccountNo(0), origin, lengths: [0; 5] }
    }

    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        let mut raw = [0u8; HEADER_BYTES];
        raw[0] = self.kind;
        raw[1] = self.flags;
        raw[2..4].copy_from_slice(&self.queues.to_le_bytes());
        raw[4..8].copy_from_slice(&self.account.0.to_le_bytes());
        raw[8..10].copy_from_slice(&self.origin.shard.to_le_bytes());
        raw[12..16].copy_from_slice(&self.origin.conn.0.to_le_bytes());
        raw[16..24].copy_from_slice(&self.origin.cid.to_le_bytes());
        for (slot, len) in raw[24..].chunks_exact_mut(4).zip(self.lengths) {
            slot.copy_from_slice(&(len as u32).to_le_bytes());
        }
        out.extend_from_slice(&raw);
    }

    #[inline]
    fn read(raw: &[u8; HEADER_BYTES]) -> Self {
        let u32_at = |at: usize| u32::from_le_bytes([raw[at], raw[at + 1], raw[at + 2], raw[at + 3]]);
        let u16_at = |at: usize| u16::from_le_bytes([raw[at], raw[at + 1]]);
        Self {
            kind: raw[0],
            flags: raw[1],
            queues: u16_at(2),
            account: AccountNo(u32_at(4)),
            origin: Origin {
                shard: u16_at(8),
                conn: ConnSlot(u32_at(12)),
                cid: u64::from(u32_at(16)) | u64::from(u32_at(20)) << 32,
            },
            lengths: std::array::from_fn(|n| u32_at(24 + 4 * n) as usize),
        }
    }
}

impl Batch {
    /// Bytes that count against the ring's budget.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() + self.block_bytes
    }

    /// Bytes of the buffer that it keeps.
    #[cfg(test)]
    pub(crate) fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Empties it and keeps the buffers, unless they have grown out of proportion.
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        if self.bytes.capacity() > BUFFER_BYTES_KEPT {
            (self.bytes, self.signals) = Default::default();
        }
        self.blocks.clear();
        self.block_bytes = 0;
        self.scopes.clear();
        self.signals.clear();
        self.return_paths.clear();
        self.last = None;
    }

    /// Adds a message. `queues` are the groups of which the receiver has to serve one member each.
    #[inline]
    pub(crate) fn push_message<'q>(
        &mut self,
        account: AccountNo,
        origin: Origin,
        flags: MessageFlags,
        queues: impl Iterator<Item = &'q [u8]> + Clone,
        message: &Message<'_>,
    ) {
        let body = message.body();
        let shared = matches!(message.tail, Tail::Shared { .. }) || body.len() > INLINE_BODY_MAX;
        let mut bits = 0;
        bits |= if flags.plain { PLAIN } else { 0 };
        let share = match flags.no_takers {
            NoTakersReply::FromAll(share) => Some(share),
            NoTakersReply::FromOne | NoTakersReply::Unwanted => None,
        };
        bits |= if flags.no_takers == NoTakersReply::FromOne { WANTS_503 } else { 0 };
        bits |= if share.is_some() { HAS_SHARE } else { 0 };
        bits |= if flags.answer { ANSWER } else { 0 };
        bits |= if flags.remote { REMOTE } else { 0 };
        let was_passed_on = flags.trail != Trail::default();
        bits |= if was_passed_on { PASSED_ON } else { 0 };
        let is_addressed = !message.to.is_empty();
        bits |= if is_addressed { ADDRESSED } else { 0 };
        bits |= if shared { SHARED } else { 0 };
        let lengths =
            [message.subject.len(), message.reply_bytes, message.header_bytes, message.argument_bytes, body.len()];
        if let Tail::Joined(tail) = message.tail
            && !shared
            && !was_passed_on
            && !is_addressed
            && share.is_none()
            && self.last == Some((account, origin))
            && lengths.iter().all(|len| *len <= usize::from(u16::MAX))
            && queues.clone().next().is_none()
        {
            let [subject, reply, header, argument, body] = lengths.map(|len| (len as u16).to_le_bytes());
            let short = [[3, bits], subject, reply, header, argument, body];
            self.bytes.reserve(SHORT_HEADER_BYTES + message.subject.len() + tail.len());
            self.bytes.extend_from_slice(short.as_flattened());
            self.bytes.extend_from_slice(message.subject);
            self.bytes.extend_from_slice(tail);
            return;
        }
        self.last = Some((account, origin));
        let header = Header { kind: 0, flags: bits, queues: queues.clone().count() as u16, account, origin, lengths };
        header.write(&mut self.bytes);
        if let Some(share) = share {
            share.write(&mut self.bytes);
        }
        if was_passed_on {
            flags.trail.write(&mut self.bytes);
        }
        if is_addressed {
            self.push_name(message.to);
        }
        for name in queues {
            self.push_name(name);
        }
        self.bytes.extend_from_slice(message.subject);
        match message.tail {
            Tail::Joined(tail) if !shared => self.bytes.extend_from_slice(tail),
            Tail::Joined(_) => {
                self.bytes.extend_from_slice(message.arguments());
                self.push_block(Bytes::copy_from_slice(body));
            }
            Tail::Shared { arguments, body } => {
                self.bytes.extend_from_slice(arguments);
                self.push_block(body.clone());
            }
        }
    }

    /// Adds a burst; `block` has its commands too if they are to be shared.
    pub(crate) fn push_burst(
        &mut self,
        account: AccountNo,
        origin: Origin,
        target: BurstTarget,
        burst: &Burst<'_>,
        block: Option<&Bytes>,
    ) {
        let (flags, address) = match &target {
            BurstTarget::Subscriptions { wants_503 } => (if *wants_503 { WANTS_503 } else { 0 }, &[][..]),
            BurstTarget::Neighbour(address) => (0, address.bytes()),
        };
        let flags = flags | if block.is_some() { SHARED } else { 0 };
        let lengths = [0, 0, address.len(), burst.table_bytes(), burst.commands.len()];
        Header { kind: 7, flags, queues: 0, account, origin, lengths }.write(&mut self.bytes);
        self.bytes.extend_from_slice(address);
        burst.write_table(&mut self.bytes);
        self.push_body(burst.commands, block);
    }

    fn push_body(&mut self, body: &[u8], block: Option<&Bytes>) {
        match block {
            None => self.bytes.extend_from_slice(body),
            Some(block) => self.push_block(block.clone()),
        }
    }

    /// Adds a run of deliveries for plain subscriptions.
    pub(crate) fn push_deliveries(&mut self, account: AccountNo, origin: Origin, run: &DeliveryRun<'_>) {
        let lengths = [run.to.len(), 0, 0, 0, run.records.len()];
        Header { kind: 10, flags: 0, queues: 0, account, origin, lengths }.write(&mut self.bytes);
        self.bytes.extend_from_slice(run.to);
        self.bytes.extend_from_slice(run.records);
    }

    fn push_name(&mut self, name: &[u8]) {
        self.bytes.extend_from_slice(&(name.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(name);
    }

    fn push_block(&mut self, block: Bytes) {
        self.block_bytes += block.len();
        self.blocks.push(block);
    }

    /// Adds the answer that nobody took a request.
    pub(crate) fn push_no_responders(&mut self, account: AccountNo, origin: Origin, subject: &[u8], reply: &[u8]) {
        let lengths = [subject.len(), reply.len(), 0, 0, 0];
        Header { kind: 1, flags: 0, queues: 0, account, origin, lengths }.write(&mut self.bytes);
        self.bytes.extend_from_slice(subject);
        self.bytes.extend_from_slice(reply);
    }

    /// Adds the request that a publisher be read more slowly.
    pub(crate) fn push_stall(&mut self, origin: Origin, millis: u8) {
        Header::without_account(2, millis, origin).write(&mut self.bytes);
    }

    pub(crate) fn push_signal(&mut self, signal: Signal) {
        Header::without_account(6, 0, Origin::of_service(0)).write(&mut self.bytes);
        self.bytes.extend_from_slice(&(self.signals.len() as u64).to_le_bytes());
        self.signals.push(signal);
    }

    /// Adds that a request found no taker here, which may have others elsewhere.
    pub(crate) fn push_refusal(&mut self, origin: Origin, share: Share) {
        Header::without_account(4, 0, origin).write(&mut self.bytes);
        share.write(&mut self.bytes);
    }

    /// Adds what a service says to that of the receiver; `block` has it too if it is to be shared.
    pub(crate) fn push_relay(&mut self, origin: Origin, said: &[u8], block: Option<&Bytes>) {
        let flags = if block.is_some() { SHARED } else { 0 };
        let lengths = [0, 0, 0, 0, said.len()];
        Header { lengths, ..Header::without_account(5, flags, origin) }.write(&mut self.bytes);
        self.push_body(said, block);
    }

    /// Where the next item will begin.
    pub(crate) fn end(&self) -> usize {
        self.bytes.len()
    }

    /// Marks the items behind an earlier [end](Batch::end) as those of a traced message.
    pub(crate) fn enclose(&mut self, from: usize, scope: Scope) {
        let (items, nobody) = (self.bytes.split_off(from), Origin::of_service(0));
        let lengths = [self.scopes.len(), 0, 0, 0, 0];
        Header { lengths, ..Header::without_account(8, 0, nobody) }.write(&mut self.bytes);
        self.bytes.extend_from_slice(&items);
        Header::without_account(9, 0, nobody).write(&mut self.bytes);
        self.scopes.push(scope);
    }

    /// The items in order.
    pub(crate) fn items(&self) -> Items<'_> {
        Items { bytes: &self.bytes, blocks: self.blocks.iter(), batch: self, last: None }
    }
}

/// Buffer capacity that an emptied batch keeps.
const BUFFER_BYTES_KEPT: usize = 256 << 10;

/// Iterator over the items of a batch.
pub(crate) struct Items<'a> {
    bytes: &'a [u8],
    blocks: std::slice::Iter<'a, Bytes>,
    batch: &'a Batch,
    last: Option<(AccountNo, Origin)>,
}

impl<'a> Items<'a> {
    fn take(&mut self, len: usize) -> &'a [u8] {
        let (taken, rest) = self.bytes.split_at(len);
        self.bytes = rest;
        taken
    }

    /// What [`Batch::push_body`] has added.
    fn take_body(&mut self, flags: u8, len: usize) -> &'a [u8] {
        if flags & SHARED == 0 { self.take(len) } else { self.take_block() }
    }

    fn take_block(&mut self) -> &'a Bytes {
        self.blocks.next().expect("a block was pushed with each shared item")
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = BatchItem<'a>;

    #[inline]
    fn next(&mut self) -> Option<BatchItem<'a>> {
        if let Some((&[3, flags, ref lengths @ ..], rest)) = self.bytes.split_first_chunk::<SHORT_HEADER_BYTES>() {
            self.bytes = rest;
            let len = |n: usize| usize::from(u16::from_le_bytes([lengths[2 * n], lengths[2 * n + 1]]));
            let subject = self.take(len(0));
            let tail = Tail::Joined(self.take(len(3) + len(4)));
            let (reply_bytes, header_bytes, argument_bytes) = (len(1), len(2), len(3));
            let message = Message { subject, to: b"", reply_bytes, header_bytes, argument_bytes, tail };
            let (account, origin) = self.last.expect("a short item follows a full one");
            let (flags, queues) = (MessageFlags::from_bits(flags), QueueNames::NONE);
            return Some(BatchItem::Message { account, origin, flags, queues, message });
        }
        let (raw, rest) = self.bytes.split_first_chunk()?;
        self.bytes = rest;
        let header = Header::read(raw);
        let [subject_bytes, reply_bytes, header_bytes, argument_bytes, body_bytes] = header.lengths;
        let (account, origin) = (header.account, header.origin);
        Some(match header.kind {
            0 => {
                let mut flags = MessageFlags::from_bits(header.flags);
                if header.flags & HAS_SHARE != 0 {
                    flags.no_takers = NoTakersReply::FromAll(Share::read(self.take(SHARE_BYTES)));
                }
                if header.flags & PASSED_ON != 0 {
                    flags.trail = Trail::read(self.take(TRAIL_BYTES));
                }
                let to = if header.flags & ADDRESSED == 0 {
                    &b""[..]
                } else {
                    let bytes = number(self.take(4)) as usize;
                    self.take(bytes)
                };
                let mut names_bytes = 0;
                for _ in 0..header.queues {
                    let at = &self.bytes[names_bytes..];
                    names_bytes += 4 + u32::from_le_bytes([at[0], at[1], at[2], at[3]]) as usize;
                }
                let queues = QueueNames { bytes: self.take(names_bytes) };
                let subject = self.take(subject_bytes);
                let tail = if header.flags & SHARED == 0 {
                    Tail::Joined(self.take(argument_bytes + body_bytes))
                } else {
                    let arguments = self.take(argument_bytes);
                    Tail::Shared { arguments, body: self.take_block() }
                };
                self.last = Some((account, origin));
                let message = Message { subject, to, reply_bytes, header_bytes, argument_bytes, tail };
                BatchItem::Message { account, origin, flags, queues, message }
            }
            1 => BatchItem::NoResponders {
                account,
                origin,
                subject: self.take(subject_bytes),
                reply: self.take(reply_bytes),
            },
            2 => BatchItem::Stall { origin, millis: header.flags },
            5 => BatchItem::Relay { origin, said: self.take_body(header.flags, body_bytes) },
            6 => BatchItem::Signal(self.batch.signals[number(self.take(8)) as usize]),
            7 => {
                let [.., address_bytes, table_bytes, command_bytes] = header.lengths;
                let here = BurstTarget::Subscriptions { wants_503: header.flags & WANTS_503 != 0 };
                let target = Address::read(self.take(address_bytes)).map_or(here, BurstTarget::Neighbour);
                let burst = Burst::read(self.take(table_bytes), self.take_body(header.flags, command_bytes));
                BatchItem::Burst { account, origin, target, burst }
            }
            8 => BatchItem::TraceBegins(&self.batch.scopes[subject_bytes]),
            9 => BatchItem::TraceEnds,
            10 => {
                let run = DeliveryRun { to: self.take(subject_bytes), records: self.take(body_bytes) };
                BatchItem::Deliveries { account, origin, run }
            }
            _ => BatchItem::Refusal { share: Share::read(self.take(SHARE_BYTES)) },
        })
    }
}

/// A change of interest that one shard tells the others.
#[derive(Debug)]
pub(crate) struct SiblingInterest<'a> {
    pub(crate) account: AccountNo,
    /// `None` for the shard's own subscribers.
    pub(crate) holder: Option<&'a Arc<Holder>>,
    /// If it is about a member of a queue group that these rules filter, which is counted by a change of its own.
    pub(crate) filter: Option<&'a Arc<Permissions>>,
    pub(crate) old: u32,
    pub(crate) new: u32,
    pub(crate) key: &'a [u8],
}

/// Changes of interest of one turn, which all siblings share. Each: account, place of the holder, old and new weight,
/// key length, place of the filter (`u32` little endian), key.
#[derive(Debug, Default)]
pub(crate) struct InterestBatch {
    bytes: Vec<u8>,
    holders: Vec<Arc<Holder>>,
    filters: Vec<Arc<Permissions>>,
}

impl InterestBatch {
    pub(crate) fn push(&mut self, change: &SiblingInterest<'_>) {
        let SiblingInterest { account, holder, filter, old, new, key } = *change;
        let place = holder.map_or(u32::MAX, |holder| {
            if self.holders.last().is_none_or(|last| last.number != holder.number) {
                self.holders.push(holder.clone());
            }
            self.holders.len() as u32 - 1
        });
        let filter_place = filter.map_or(u32::MAX, |_| self.filters.len() as u32);
        self.filters.extend(filter.cloned());
        for number in [account.0, place, old, new, key.len() as u32, filter_place] {
            self.bytes.extend_from_slice(&number.to_le_bytes());
        }
        self.bytes.extend_from_slice(key);
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// In order.
    pub(crate) fn changes(&self) -> impl Iterator<Item = SiblingInterest<'_>> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || {
            let (raw, after) = rest.split_first_chunk::<24>()?;
            let number = |n: usize| u32::from_le_bytes([raw[4 * n], raw[4 * n + 1], raw[4 * n + 2], raw[4 * n + 3]]);
            let (key, after) = after.split_at(number(4) as usize);
            rest = after;
            let (holder, filter) = (self.holders.get(number(1) as usize), self.filters.get(number(5) as usize));
            Some(SiblingInterest { account: AccountNo(number(0)), holder, filter, old: number(2), new: number(3), key })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_come_out_as_they_went_in() {
        let origin = Origin { shard: 3, conn: ConnSlot(70_000), cid: u64::MAX - 5 };
        let flags = MessageFlags { plain: true, answer: true, ..MessageFlags::default() };
        let tail = b" re.ply 5\r\nhello\r\n";
        let small = Message {
            subject: b"a.b",
            to: b"",
            reply_bytes: 6,
            header_bytes: 0,
            argument_bytes: 11,
            tail: Tail::Joined(tail),
        };
        let body = Bytes::from(vec![7u8; 100_002]);
        let large = Message {
            subject: b"big",
            to: b"in.box",
            reply_bytes: 0,
            header_bytes: 12,
            argument_bytes: 12,
            tail: Tail::Shared { arguments: b" 12 100000\r\n", body: &body },
        };
        let names: [&[u8]; 2] = [b"workers", b"q"];
        let mut batch = Batch::default();
        batch.push_message(AccountNo(9), origin, flags, names.into_iter(), &small);
        batch.push_no_responders(AccountNo(9), origin, b"nobody", b"_INBOX.1");
        batch.push_message(AccountNo(9), origin, MessageFlags::default(), std::iter::empty(), &large);
        batch.push_message(AccountNo(9), origin, flags, std::iter::empty(), &small);
        let trail = Trail { hops: 3, refused: ShardMask(1 << 63 | 5) };
        let share = Share { inquiry: u64::MAX - 1, weight: 1 << 31 | 3 };
        let flags_passed = MessageFlags { trail, no_takers: NoTakersReply::FromAll(share), ..flags };
        batch.push_message(AccountNo(9), origin, flags_passed, std::iter::empty(), &small);
        batch.push_refusal(origin, share);
        batch.push_relay(origin, b"said", None);
        batch.push_relay(origin, &body, Some(&body));
        batch.push_stall(origin, 5);
        let items: Vec<_> = batch.items().collect();
        let [first, second, third, short, passed, refusal, said, shared, last] = &items[..] else {
            panic!("nine items, not {}", items.len())
        };
        assert!(matches!(said, BatchItem::Relay { origin: of, said: b"said" } if *of == origin));
        assert!(matches!(shared, BatchItem::Relay { origin: of, said } if *of == origin && **said == body));
        match passed {
            BatchItem::Message { flags: known, message, .. } => {
                assert_eq!((known, message.subject, message.reply()), (&flags_passed, &b"a.b"[..], &b"re.ply"[..]));
            }
            other => panic!("{other:?}"),
        }
        assert!(matches!(refusal, BatchItem::Refusal { share: known } if *known == share));
        match short {
            BatchItem::Message { account: AccountNo(9), origin: o, flags: f, queues, message } => {
                assert_eq!((o, f, queues.count()), (&origin, &flags, 0));
                assert_eq!(
                    (message.subject, message.reply(), message.body()),
                    (&b"a.b"[..], &b"re.ply"[..], &b"hello\r\n"[..])
                );
            }
            other => panic!("{other:?}"),
        }
        match first {
            BatchItem::Message { account: AccountNo(9), origin: o, flags: f, queues, message } => {
                assert_eq!((o, f), (&origin, &flags));
                assert_eq!(queues.collect::<Vec<_>>(), names);
                assert_eq!(
                    (message.subject, message.reply(), message.body()),
                    (&b"a.b"[..], &b"re.ply"[..], &b"hello\r\n"[..])
                );
            }
            other => panic!("{other:?}"),
        }
        assert!(matches!(second, BatchItem::NoResponders { subject: b"nobody", reply: b"_INBOX.1", .. }));
        match third {
            BatchItem::Message { message, .. } => {
                assert_eq!((message.size(), message.header_bytes), (100_000, 12));
                assert_eq!((message.subject, message.destination()), (&b"big"[..], &b"in.box"[..]));
            }
            other => panic!("{other:?}"),
        }
        assert!(matches!(last, BatchItem::Stall { millis: 5, .. }));
        assert!(batch.len() > 100_000);
        batch.clear();
        assert!(batch.len() == 0 && batch.items().next().is_none());
    }

    #[test]
    fn interest_comes_out_as_it_went_in() {
        let mut batch = InterestBatch::default();
        batch.push(&SiblingInterest {
            account: AccountNo(1),
            holder: None,
            filter: None,
            old: 0,
            new: 1,
            key: b"foo.>",
        });
        batch.push(&SiblingInterest {
            account: AccountNo(0),
            holder: None,
            filter: None,
            old: 7,
            new: 2,
            key: b"foo q",
        });
        let all: Vec<_> = batch.changes().map(|change| (change.account, change.old, change.new, change.key)).collect();
        assert_eq!(all, [(AccountNo(1), 0, 1, &b"foo.>"[..]), (AccountNo(0), 7, 2, &b"foo q"[..])]);
    }
}
