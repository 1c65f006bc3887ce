//! What a service wants to be done.

pub(super) mod deliveries;

use bytes::Bytes;

use self::deliveries::{Deliveries, RecordedRun};
use super::{Admission, LeaderChange, Purpose, Source, Subscription};
use crate::auth::AccountNo;
use crate::base::clock::Steering;
use crate::base::cluster_version::ClusterVersion;
use crate::base::parts::append_parts;
use crate::base::server_id::ServerId;
use crate::shard::connection::blocks::BlockPool;
use crate::shard::connection::client_pauses::PausedSubjects;
use crate::shard::routing::burst::{WHOLE_MESSAGES_MIN, is_ordinary_subject};
use crate::wire::burst::{Burst, Shapes};
use crate::wire::frames::FRAME_BYTES_MAX;
use crate::wire::message::{Message, Tail, push_size};

/// The most that [`Surroundings::turn_bytes`](super::Surroundings::turn_bytes) is.
pub(crate) const TURN_BYTES: usize = 1 << 20;

/// A body of more bytes is written into a block of its own, to which its receivers refer.
const INLINE_BODY_MAX: usize = if cfg!(test) { 512 } else { 32 << 10 };

/// Actions that a service asks its shard for, in order.
#[derive(Debug, Default)]
pub struct Outbox {
    /// The texts of all entries, one behind the other.
    bytes: Vec<u8>,
    entries: Vec<RecordedAction>,
    /// The large bodies of letters, in order, and their bytes.
    blocks: Vec<Bytes>,
    block_bytes: usize,
    pool: BlockPool,
}

/// A place between two actions of an [`Outbox`]. The default is its beginning.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OutboxPosition {
    bytes: usize,
    entries: usize,
    blocks: usize,
}

/// Lengths are those of the texts in the order of the fields.
#[derive(Debug)]
enum RecordedAction {
    Publish(RecordedLetter),
    Relay { to: Option<u16>, source: Source, said_bytes: u32 },
    Frame { to: ServerId, frame_bytes: u32 },
    Deliver(RecordedRun),
    Control(ShardControl),
    Subscribe { account: AccountNo, tag: u64, of_own_shard: bool, pattern_bytes: u32 },
    Unsubscribe { account: AccountNo, tag: u64, pattern_bytes: u32 },
    Watch { account: AccountNo, subject_bytes: u32, is_on: bool },
    Refuse { account: AccountNo, source: Source, subject_bytes: u32, reply_bytes: u32 },
    RelayAbout { to: u16, account: AccountNo, source: Source, said_bytes: u32 },
}

#[derive(Debug)]
struct RecordedLetter {
    account: AccountNo,
    flow: u64,
    purpose: Purpose,
    number: Option<u64>,
    to_bytes: u32,
    group_bytes: u32,
    subject_bytes: u32,
    /// No more than `argument_bytes` if the body is in a block.
    tail_bytes: u32,
    reply_bytes: u32,
    header_bytes: u32,
    argument_bytes: u32,
}

/// One thing that is to be done.
#[derive(Debug)]
pub(crate) enum ServiceAction<'a> {
    /// Publish, as a message of the service.
    Publish(RecordedMessage<'a>),
    /// Say something to the instance of one shard, or to those of all shards, this one included: here it is heard in
    /// the same turn. `source` counts as the sender: its connection is not read while there is no room.
    Relay {
        /// The shard; `None` for all.
        to: Option<u16>,
        /// Whose message has caused it.
        source: Source,
        /// The text, which only the service understands.
        said: &'a [u8],
    },
    /// Send a frame to a peer.
    Frame { to: ServerId, frame: &'a [u8] },
    /// Publish several messages to one destination.
    Deliver(Deliveries<'a>),
    /// Anything that has no text in the outbox.
    Control(&'a ShardControl),
    /// Listen.
    Subscribe(Subscription),
    /// End the subscription with this tag and pattern.
    Unsubscribe { account: AccountNo, tag: u64, pattern: &'a [u8] },
    /// Begin, or cease, to tell the service who listens to a subject.
    Watch { account: AccountNo, subject: &'a [u8], is_on: bool },
    /// Answer a request as if nobody listened to its subject.
    Refuse { account: AccountNo, source: Source, subject: &'a [u8], reply: &'a [u8] },
    /// Say this to the instance of a shard, followed by the description of a connection of this one.
    RelayAbout { to: u16, account: AccountNo, source: Source, said: &'a [u8] },
}

/// What a service asks of its shard beside messages and subscriptions.
#[derive(Debug)]
pub(crate) enum ShardControl {
    /// Send a PING on each route of this shard, whose PONG is [told](super::RouteEvent::Answered) with this number. A route
    /// that is far behind skips numbers, but never the last.
    PingRoutes(u64),
    /// Tell other servers that this one is in the meta group with this id and version: only then do requests cross gateways.
    AnnounceMetaGroup(u32, ClusterVersion),
    /// Tell the topology what decides whether leafnodes share this server's JetStream.
    SetAdmission(Box<Admission>),
    /// See [`Clock::steer`](crate::base::clock::Clock::steer).
    SteerClock(Steering),
    /// Read a connection more slowly, for so many milliseconds.
    Stall { source: Source, millis: u8 },
    /// Stop reading a client's connection, until this is undone as often. Services go through `Backpressure`, which pairs the two.
    SetSuspended { source: Source, is_on: bool },
    /// Begin a [pause](crate::shard::connection::client_pauses), which holds from the service's next turn on at the latest.
    PauseClients(u64, Box<PausedSubjects>),
    /// End the pause with this number.
    ResumeClients(u64),
    /// Ask new leaders for the rest of the [pull requests](crate::shard::neighbours::forwarded_pulls) of this shard.
    ResumePulls(Vec<LeaderChange>),
}

/// A message that is to be published.
#[derive(Debug)]
pub(crate) struct RecordedMessage<'a> {
    pub(crate) account: AccountNo,
    /// The only queue group that gets it; empty for everybody.
    pub(crate) group: &'a [u8],
    pub(crate) message: Message<'a>,
    /// If it goes nowhere, [`Service::unheard`](super::Service::unheard) is told of this number.
    pub(crate) number: Option<u64>,
    /// See [`Letter::flow`].
    pub(crate) flow: u64,
    pub(crate) purpose: Purpose,
}

/// Where a message is to go, and how it looks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Letter<'a> {
    pub(crate) account: AccountNo,
    /// Whose subscribers get it.
    pub(crate) to: &'a [u8],
    /// If it is for members of one queue group only: its name.
    pub(crate) group: &'a [u8],
    /// The subject that they see, if that is not `to`.
    pub(crate) subject: &'a [u8],
    pub(crate) reply: &'a [u8],
    /// Bytes of the block of headers.
    pub(crate) header_bytes: usize,
    /// Bytes of the payload behind it.
    pub(crate) payload_bytes: usize,
    /// Comes back with [`Service::stalled`](super::Service::stalled) if a receiver has much waiting.
    pub(crate) flow: u64,
    pub(crate) purpose: Purpose,
}

impl<'a> Letter<'a> {
    /// A reply without headers and payload for all subscribers of a subject.
    #[inline]
    pub(crate) fn to(account: AccountNo, to: &'a [u8]) -> Self {
        Self { account, to, ..Self::default() }
    }

    /// As [`Letter::to`], but streams may store it.
    pub(crate) fn publication(account: AccountNo, to: &'a [u8]) -> Self {
        Self { purpose: Purpose::Publication, ..Self::to(account, to) }
    }

    /// As [`Letter::to`], but an API acts on it.
    pub(crate) fn request(account: AccountNo, to: &'a [u8]) -> Self {
        Self { purpose: Purpose::Request, ..Self::to(account, to) }
    }
}

impl Outbox {
    /// One that is used again and again.
    pub(super) fn new(pool: BlockPool) -> Self {
        Self { pool, ..Self::default() }
    }

    /// Goes on with the pool of the one whose place it has taken.
    pub(super) fn take_pool_of(&mut self, former: Self) {
        self.pool = former.pool;
    }

    /// Whether nothing is to be done.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Bytes of what is to be sent.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len() + self.block_bytes
    }

    /// Where the next action will be.
    #[inline]
    pub(crate) fn position(&self) -> OutboxPosition {
        OutboxPosition { bytes: self.bytes.len(), entries: self.entries.len(), blocks: self.blocks.len() }
    }

    /// Moves the actions from a position on to the end of another outbox, and returns their bytes.
    pub(crate) fn move_to(&mut self, from: OutboxPosition, other: &mut Self) -> usize {
        let before = self.bytes();
        // A large buffer must not wait with little in it.
        if from.entries == 0 && other.is_empty() && 4 * self.bytes.len() >= self.bytes.capacity() {
            std::mem::swap(&mut self.bytes, &mut other.bytes);
            std::mem::swap(&mut self.entries, &mut other.entries);
        } else {
            other.bytes.extend_from_slice(&self.bytes[from.bytes..]);
            self.bytes.truncate(from.bytes);
            other.entries.extend(self.entries.drain(from.entries..));
        }
        for block in self.blocks.drain(from.blocks..) {
            self.block_bytes -= block.len();
            other.block_bytes += block.len();
            other.blocks.push(block);
        }
        before - self.bytes()
    }

    /// Publishes a message in the default account whose payload of `payload_bytes` is written by `write`.
    pub(crate) fn publish(
        &mut self,
        subject: &[u8],
        reply: &[u8],
        payload_bytes: usize,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        self.post(&Letter { reply, payload_bytes, ..Letter::to(AccountNo::DEFAULT, subject) }, write);
    }

    /// Publishes a message in the default account.
    pub fn send(&mut self, subject: &[u8], reply: &[u8], payload: &[u8]) {
        self.publish(subject, reply, payload.len(), |bytes| bytes.extend_from_slice(payload));
    }

    /// Publishes a message without payload in the default account, and has
    /// [`Service::unheard`](super::Service::unheard) told if nobody listens.
    pub(crate) fn ask(&mut self, subject: &[u8], reply: &[u8], number: u64) {
        self.push(&Letter { reply, ..Letter::to(AccountNo::DEFAULT, subject) }, Some(number), |_| ());
    }

    /// Publishes a message whose headers and payload are written by `write`.
    #[inline]
    pub(crate) fn post(&mut self, letter: &Letter<'_>, write: impl FnOnce(&mut Vec<u8>)) {
        self.push(letter, None, write);
    }

    /// Publishes a [reply](Letter::to) without headers, whose payload is the parts one behind the other.
    #[inline(always)]
    pub(crate) fn reply<const N: usize>(&mut self, account: AccountNo, to: &[u8], parts: [&[u8]; N]) {
        let payload_bytes = parts.iter().map(|part| part.len()).sum();
        self.push(&Letter { payload_bytes, ..Letter::to(account, to) }, None, |bytes| append_parts(bytes, parts));
    }

    /// Inlined, so that a caller pays nothing for what its letters never have.
    #[inline(always)]
    fn push(&mut self, letter: &Letter<'_>, number: Option<u64>, write: impl FnOnce(&mut Vec<u8>)) {
        let Letter { account, to, group, subject, reply, header_bytes, payload_bytes, flow, purpose } = *letter;
        let (to, subject) = if subject.is_empty() { (subject, to) } else { (to, subject) };
        let bytes = &mut self.bytes;
        append_parts(bytes, [to, group, subject]);
        let start = bytes.len();
        if !reply.is_empty() {
            bytes.push(b' ');
            bytes.extend_from_slice(reply);
        }
        if header_bytes != 0 {
            push_size(bytes, header_bytes);
        }
        push_size(bytes, header_bytes + payload_bytes);
        bytes.extend_from_slice(b"\r\n");
        let body = bytes.len();
        let body_bytes = header_bytes + payload_bytes + 2;
        let mut block = (body_bytes > INLINE_BODY_MAX).then(|| empty_block(&mut self.pool, body_bytes));
        let out = block.as_mut().unwrap_or(bytes);
        let before = out.len();
        write(out);
        out.extend_from_slice(b"\r\n");
        debug_assert_eq!(out.len() - before, body_bytes, "the size was announced");
        if let Some(block) = block {
            self.keep_block(block);
        }
        self.entries.push(RecordedAction::Publish(RecordedLetter {
            account,
            flow,
            purpose,
            number,
            to_bytes: to.len() as u32,
            group_bytes: group.len() as u32,
            subject_bytes: subject.len() as u32,
            tail_bytes: (self.bytes.len() - start) as u32,
            reply_bytes: reply.len() as u32,
            header_bytes: header_bytes as u32,
            argument_bytes: (body - start) as u32,
        }));
    }

    #[inline(never)]
    fn keep_block(&mut self, block: Vec<u8>) {
        self.block_bytes += block.len();
        self.blocks.push(self.pool.share(Bytes::from(block).into()));
    }

    /// Says something to the instance of a shard, or to all of them; see [`ServiceAction::Relay`].
    pub(crate) fn relay(&mut self, to: Option<u16>, source: Source, write: impl FnOnce(&mut Vec<u8>)) {
        let from = self.bytes.len();
        write(&mut self.bytes);
        let said_bytes = (self.bytes.len() - from) as u32;
        self.entries.push(RecordedAction::Relay { to, source, said_bytes });
    }

    pub(crate) fn control(&mut self, control: ShardControl) {
        self.entries.push(RecordedAction::Control(control));
    }

    fn text(&mut self, text: &[u8]) -> u32 {
        self.bytes.extend_from_slice(text);
        text.len() as u32
    }

    /// Begins to listen. All shards know it before anything that follows leaves.
    pub(crate) fn subscribe(&mut self, subscription: &Subscription) {
        let pattern_bytes = self.text(&subscription.pattern);
        let Subscription { account, tag, of_own_shard, .. } = *subscription;
        self.entries.push(RecordedAction::Subscribe { account, tag, of_own_shard, pattern_bytes });
    }

    /// Ceases to listen.
    pub(crate) fn unsubscribe(&mut self, account: AccountNo, tag: u64, pattern: &[u8]) {
        let pattern_bytes = self.text(pattern);
        self.entries.push(RecordedAction::Unsubscribe { account, tag, pattern_bytes });
    }

    /// Has [`Service::interest_changed`](super::Service::interest_changed) told whenever somebody begins or ceases to
    /// listen to a subject, until [`Outbox::unwatch`] is called as often as this.
    pub(crate) fn watch(&mut self, account: AccountNo, subject: &[u8]) {
        let subject_bytes = self.text(subject);
        self.entries.push(RecordedAction::Watch { account, subject_bytes, is_on: true });
    }

    /// See [`Outbox::watch`].
    pub(crate) fn unwatch(&mut self, account: AccountNo, subject: &[u8]) {
        let subject_bytes = self.text(subject);
        self.entries.push(RecordedAction::Watch { account, subject_bytes, is_on: false });
    }

    /// Answers a request as if nobody listened to its subject.
    pub(crate) fn refuse(&mut self, account: AccountNo, source: Source, subject: &[u8], reply: &[u8]) {
        let (subject_bytes, reply_bytes) = (self.text(subject), self.text(reply));
        self.entries.push(RecordedAction::Refuse { account, source, subject_bytes, reply_bytes });
    }

    /// Relays `said`, followed by a JSON object that describes a connection of this shard.
    pub(crate) fn relay_about(&mut self, to: u16, account: AccountNo, source: Source, said: &[u8]) {
        let said_bytes = self.text(said);
        self.entries.push(RecordedAction::RelayAbout { to, account, source, said_bytes });
    }

    /// Sends a peer the frame that `write` appends. It is dropped if this shard's link to the peer is down.
    ///
    /// # Panics
    /// If the frame is empty or longer than [`FRAME_BYTES_MAX`].
    #[inline]
    pub fn send_frame(&mut self, to: ServerId, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.bytes.len();
        write(&mut self.bytes);
        let frame_bytes = self.bytes.len() - start;
        assert!((1..=FRAME_BYTES_MAX).contains(&frame_bytes), "a frame of {frame_bytes} bytes");
        self.entries.push(RecordedAction::Frame { to, frame_bytes: frame_bytes as u32 });
    }

    /// The actions in order.
    pub(crate) fn actions(&self) -> Actions<'_> {
        Actions { bytes: &self.bytes, entries: &self.entries, blocks: self.blocks.iter() }
    }

    /// Empties it and keeps its buffers, unless they have grown out of proportion.
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.entries.clear();
        self.blocks.clear();
        self.block_bytes = 0;
        if self.bytes.capacity() > BYTES_KEPT {
            *self = Self::new(std::mem::take(&mut self.pool));
        }
    }
}

/// The actions of an outbox, from one of them on.
pub(crate) struct Actions<'a> {
    bytes: &'a [u8],
    entries: &'a [RecordedAction],
    blocks: std::slice::Iter<'a, Bytes>,
}

impl RecordedAction {
    /// The letter, if it has the sender of `model`, is for everybody, and has its body in place.
    #[inline(always)]
    fn letter_like(&self, model: &RecordedMessage<'_>) -> Option<&RecordedLetter> {
        let Self::Publish(letter @ RecordedLetter { number: None, group_bytes: 0, .. }) = self else { return None };
        let is_alike = (letter.account, letter.flow, letter.purpose) == (model.account, model.flow, model.purpose);
        (is_alike && letter.tail_bytes > letter.argument_bytes).then_some(letter)
    }
}

impl<'a> Actions<'a> {
    /// Whether it is worth trying [`Actions::take_burst`].
    #[inline]
    pub(super) fn may_have_burst(&self, model: &RecordedMessage<'_>) -> bool {
        self.entries.get(..WHOLE_MESSAGES_MIN).is_some_and(|next| next.iter().all(|it| it.letter_like(model).is_some()))
    }

    /// Takes the next letters to ordinary subjects, as far as they have the sender and the [`Message::to`] of `model`.
    pub(super) fn take_burst<'b>(&mut self, model: &RecordedMessage<'b>, shapes: &'b mut Shapes) -> Option<Burst<'b>>
    where
        'a: 'b,
    {
        let (mut entries, to) = (self.entries.iter(), model.message.to);
        let burst = Burst::gather(self.bytes, to, shapes, |rest| {
            let letter = entries.next()?.letter_like(model).filter(|it| it.to_bytes as usize == to.len())?;
            let text = rest.get(..to.len() + letter.subject_bytes as usize + letter.tail_bytes as usize)?;
            let (subject, tail) = text[to.len()..].split_at(letter.subject_bytes as usize);
            let message = letter.message(to, subject, Tail::Joined(tail));
            let fits = (to.is_empty() || text.starts_with(to)) && is_ordinary_subject(message.destination());
            fits.then_some((message, text.len()))
        })?;
        (self.bytes, self.entries) = (&self.bytes[burst.commands.len()..], &self.entries[burst.count()..]);
        Some(burst)
    }
}

impl RecordedLetter {
    #[inline(always)]
    fn message<'a>(&self, to: &'a [u8], subject: &'a [u8], tail: Tail<'a>) -> Message<'a> {
        let (reply_bytes, header_bytes) = (self.reply_bytes as usize, self.header_bytes as usize);
        Message { subject, to, reply_bytes, header_bytes, argument_bytes: self.argument_bytes as usize, tail }
    }
}

impl<'a> Iterator for Actions<'a> {
    type Item = ServiceAction<'a>;

    #[inline]
    fn next(&mut self) -> Option<ServiceAction<'a>> {
        let mut part = |bytes: u32| {
            let (part, after) = self.bytes.split_at(bytes as usize);
            self.bytes = after;
            part
        };
        Some(match *self.entries.split_off_first()? {
            RecordedAction::Publish(ref letter) => {
                let RecordedLetter { account, flow, purpose, number, tail_bytes, argument_bytes, .. } = *letter;
                let (to, group, subject) =
                    (part(letter.to_bytes), part(letter.group_bytes), part(letter.subject_bytes));
                let tail = if tail_bytes > argument_bytes {
                    Tail::Joined(part(tail_bytes))
                } else {
                    let body = self.blocks.next().expect("a block was kept with the letter");
                    Tail::Shared { arguments: part(tail_bytes), body }
                };
                let message = letter.message(to, subject, tail);
                ServiceAction::Publish(RecordedMessage { account, group, message, number, flow, purpose })
            }
            RecordedAction::Relay { to, source, said_bytes } => {
                ServiceAction::Relay { to, source, said: part(said_bytes) }
            }
            RecordedAction::Frame { to, frame_bytes } => ServiceAction::Frame { to, frame: part(frame_bytes) },
            RecordedAction::Deliver(run) => ServiceAction::Deliver(run.read(&mut part)),
            RecordedAction::Control(ref control) => ServiceAction::Control(control),
            RecordedAction::Subscribe { account, tag, of_own_shard, pattern_bytes } => {
                let pattern = part(pattern_bytes).to_vec();
                ServiceAction::Subscribe(Subscription { account, pattern, tag, of_own_shard })
            }
            RecordedAction::Unsubscribe { account, tag, pattern_bytes } => {
                ServiceAction::Unsubscribe { account, tag, pattern: part(pattern_bytes) }
            }
            RecordedAction::Watch { account, subject_bytes, is_on } => {
                ServiceAction::Watch { account, subject: part(subject_bytes), is_on }
            }
            RecordedAction::Refuse { account, source, subject_bytes, reply_bytes } => {
                let (subject, reply) = (part(subject_bytes), part(reply_bytes));
                ServiceAction::Refuse { account, source, subject, reply }
            }
            RecordedAction::RelayAbout { to, account, source, said_bytes } => {
                ServiceAction::RelayAbout { to, account, source, said: part(said_bytes) }
            }
        })
    }
}

#[inline(never)]
fn empty_block(pool: &mut BlockPool, bytes: usize) -> Vec<u8> {
    let Some(mut block) = pool.take(bytes) else { return Vec::with_capacity(bytes) };
    block.clear();
    block.into()
}

/// Buffer capacity that an emptied outbox keeps.
const BYTES_KEPT: usize = 4 * TURN_BYTES;
