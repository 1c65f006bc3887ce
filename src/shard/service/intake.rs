//! What has come for the service of a shard since it was last told: messages, relays and stalls, in order, in one buffer
//! that is used again and again. Large bodies stay in the blocks that they came in.

use std::collections::HashMap;

use bytes::Bytes;
use foldhash::fast::RandomState;

use super::purpose::orders_publishes;
use super::{LagState, Outbox, RouteEvent, Service, ServiceMessage, ShownSubject, Source, Subscription};
use crate::auth::AccountNo;
use crate::base::clock::Clock;
use crate::base::parts::append_parts;
use crate::shard::Router;
use crate::shard::routing::deliver::Publisher;
use crate::shard::routing::request_ids::RequestId;
use crate::shard::slots::SubSlot;
use crate::wire::burst::Burst;
use crate::wire::message::{Message, Tail};

/// Buffer capacity that an emptied intake keeps.
const BYTES_KEPT: usize = 1 << 20;
/// Most messages that a service is told at once.
const ROW_MAX: usize = 128;
const IN_BLOCK: usize = usize::MAX;

/// What waits for the service.
#[derive(Debug, Default)]
pub(crate) struct Intake {
    /// There is a service, also while it is away at work.
    pub(crate) has_service: bool,
    /// The service's subscriptions.
    listeners: HashMap<SubSlot, Listener, RandomState>,
    waiting: Waiting,
    /// A request waits that the service may relay, and the next publish must not reach that shard first.
    pub(crate) is_urgent: bool,
    /// The number of the last burst that was offered to one of the subscriptions.
    pub(crate) last_burst: u32,
    told_bytes: usize,
}

#[derive(Clone, Copy, Debug)]
struct Listener {
    account: AccountNo,
    tag: u64,
    /// The shard whose connections it takes messages from; `None` for all.
    only_from: Option<u16>,
}

/// What waits, in order.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    bytes: Vec<u8>,
    blocks: Vec<Bytes>,
    entries: Vec<IntakeEntry>,
}

#[derive(Debug)]
struct IntakeEntry {
    source: Source,
    kind: Kind,
    /// Bytes of the payload, of the commands of a burst, or of what is said; [`IN_BLOCK`] if headers and payload are the next block.
    bytes: usize,
}

#[derive(Debug)]
enum Kind {
    Message {
        account: AccountNo,
        tag: u64,
        subject_bytes: u32,
        shown_bytes: u32,
        reply_bytes: u32,
        header_bytes: u32,
        request: Option<RequestId>,
    },
    Burst {
        account: AccountNo,
        tag: u64,
        table_bytes: usize,
    },
    Relay {
        from: u16,
    },
    Note(Note),
}

/// What the shard itself has to tell the service.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Note {
    /// It is to send less in this flow.
    Stall { flow: u64 },
    /// A connection has fallen behind, has caught up, or has gone.
    Lag { cid: u64, lag: LagState },
    /// Something has happened to a route.
    Route { cid: u64, event: RouteEvent },
    /// Brings it a turn, although there is nothing to tell.
    Turn,
}

impl Intake {
    /// Makes a subscription of the service known, on shard `shard`.
    pub(crate) fn listen(&mut self, shard: u16, slot: SubSlot, subscription: &Subscription) {
        let Subscription { account, tag, of_own_shard, .. } = *subscription;
        let only_from = of_own_shard.then_some(shard);
        self.listeners.insert(slot, Listener { account, tag, only_from });
    }

    /// The subscription in `slot` has ended.
    pub(crate) fn ignore(&mut self, slot: SubSlot) {
        self.listeners.remove(&slot);
    }

    /// The account and the tag of the subscription in `slot`, if that is for messages of `source`.
    #[inline]
    pub(crate) fn addressee(&self, slot: SubSlot, source: Source) -> Option<(AccountNo, u64)> {
        let &Listener { account, tag, only_from } = self.listeners.get(&slot)?;
        only_from.is_none_or(|shard| shard == source.shard).then_some((account, tag))
    }

    /// Takes a message for the subscription in `slot`, if that is for it.
    #[inline(never)]
    pub(crate) fn take(&mut self, slot: SubSlot, publisher: &Publisher, message: &Message<'_>) -> bool {
        let Publisher { origin: source, request, .. } = *publisher;
        let Some((account, tag)) = self.addressee(slot, source) else { return false };
        let body = message.body();
        let (headers, payload) = body[..body.len() - 2].split_at(message.header_bytes);
        let (subject, reply) = (message.destination(), message.reply());
        self.is_urgent |= orders_publishes(subject);
        let shown = if message.to.is_empty() { b"" } else { message.subject };
        let [subject_bytes, shown_bytes, reply_bytes, header_bytes] =
            [subject, shown, reply, headers].map(|part| part.len() as u32);
        let kind = Kind::Message { account, tag, subject_bytes, shown_bytes, reply_bytes, header_bytes, request };
        let Waiting { bytes, blocks, entries } = &mut self.waiting;
        if let Tail::Shared { body, .. } = message.tail {
            append_parts(bytes, [subject, shown, reply]);
            blocks.push(body.clone());
            entries.push(IntakeEntry { source, kind, bytes: IN_BLOCK });
        } else {
            bytes.reserve(subject.len() + shown.len() + reply.len() + body.len());
            append_parts(bytes, [subject, shown, reply, headers, payload]);
            entries.push(IntakeEntry { source, kind, bytes: payload.len() });
        }
        true
    }

    /// The same for a burst, which has nothing urgent.
    pub(crate) fn take_burst(&mut self, slot: SubSlot, source: Source, burst: &Burst<'_>) {
        let Some((account, tag)) = self.addressee(slot, source) else { return };
        let Waiting { bytes, entries, .. } = &mut self.waiting;
        burst.write_table(bytes);
        bytes.extend_from_slice(burst.commands);
        let kind = Kind::Burst { account, tag, table_bytes: burst.table_bytes() };
        entries.push(IntakeEntry { source, kind, bytes: burst.commands.len() });
    }

    /// Takes what the service of shard `from` has said.
    pub(crate) fn push_relay(&mut self, from: u16, source: Source, said: &[u8]) {
        self.waiting.bytes.extend_from_slice(said);
        self.waiting.entries.push(IntakeEntry { source, kind: Kind::Relay { from }, bytes: said.len() });
    }

    pub(crate) fn push_note(&mut self, note: Note) {
        self.waiting.entries.push(IntakeEntry { source: Source::of_service(0), kind: Kind::Note(note), bytes: 0 });
    }

    /// Bytes of all that has come, without blocks.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.told_bytes + self.waiting.bytes.len()
    }

    /// Whether nothing waits.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.entries.is_empty()
    }

    /// Gives what waits in exchange for an empty buffer.
    pub(crate) fn swap(&mut self, empty: &mut Waiting) {
        debug_assert!(empty.entries.is_empty());
        std::mem::swap(&mut self.waiting, empty);
        (self.is_urgent, self.told_bytes) = (false, self.told_bytes + empty.bytes.len());
    }

    /// Frees the buffer, if it is empty.
    pub(crate) fn trim(&mut self) {
        if self.is_empty() {
            self.waiting = Waiting::default();
        }
    }
}

impl IntakeEntry {
    #[inline]
    fn is_for(&self, account: AccountNo, tag: u64) -> bool {
        matches!(self.kind, Kind::Message { account: own, tag: own_tag, .. } | Kind::Burst { account: own, tag: own_tag, .. }
            if (own, own_tag) == (account, tag))
    }
}

impl Waiting {
    /// Tells a service all of it, in order.
    pub(super) fn tell(&self, service: &mut dyn Service, now: &Clock, router: &Router, out: &mut Outbox) {
        let (awaited, replies) = (Some(&router.awaited), Some(&router.neighbours.replies));
        let (mut rest, mut blocks) = (&self.bytes[..], self.blocks.iter());
        let mut part = move |bytes| {
            let (part, after) = rest.split_at(bytes);
            rest = after;
            part
        };
        let (mut entries, mut row) = (self.entries.iter(), Vec::with_capacity(self.entries.len().min(ROW_MAX)));
        while let Some(&IntakeEntry { source, ref kind, bytes }) = entries.next() {
            match *kind {
                Kind::Message { account, tag, subject_bytes, shown_bytes, reply_bytes, header_bytes, request } => {
                    let [subject, shown, reply] =
                        [subject_bytes, shown_bytes, reply_bytes].map(|bytes| part(bytes as usize));
                    let shown = (!shown.is_empty()).then_some(ShownSubject(shown));
                    let content = if bytes == IN_BLOCK {
                        let body = blocks.next().expect("a block was kept with the entry");
                        &body[..body.len() - 2]
                    } else {
                        part(header_bytes as usize + bytes)
                    };
                    let (headers, payload) = content.split_at(header_bytes as usize);
                    let mail = ServiceMessage {
                        account,
                        tag,
                        source,
                        subject,
                        shown,
                        reply,
                        headers,
                        payload,
                        request,
                        awaited,
                        replies,
                    };
                    row.push(mail);
                }
                Kind::Burst { account, tag, table_bytes } => {
                    let mails = Burst::read(part(table_bytes), part(bytes)).messages().map(|message| {
                        let (subject, reply) = (message.destination(), message.reply());
                        let shown = (!message.to.is_empty()).then_some(ShownSubject(message.subject));
                        let (headers, payload) = message.body()[..message.size()].split_at(message.header_bytes);
                        ServiceMessage {
                            account,
                            tag,
                            source,
                            subject,
                            shown,
                            reply,
                            headers,
                            payload,
                            request: None,
                            awaited,
                            replies,
                        }
                    });
                    for mail in mails {
                        if row.len() == ROW_MAX {
                            service.messages(now, &row, out);
                            row.clear();
                        }
                        row.push(mail);
                    }
                }
                Kind::Relay { from } => service.relayed(now, from, source, part(bytes), out),
                Kind::Note(Note::Stall { flow }) => service.stalled(now, flow),
                Kind::Note(Note::Lag { cid, lag }) => service.set_lag(cid, lag),
                Kind::Note(Note::Route { cid, event }) => service.route_changed(cid, event, out),
                Kind::Note(Note::Turn) => {}
            }
            if let Some(&ServiceMessage { account, tag, .. }) = row.first()
                && (row.len() == ROW_MAX || !entries.as_slice().first().is_some_and(|next| next.is_for(account, tag)))
            {
                service.messages(now, &row, out);
                row.clear();
            }
        }
    }

    /// Empties it and keeps its buffers, unless they have grown out of proportion.
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.blocks.clear();
        self.entries.clear();
        if self.bytes.capacity() > BYTES_KEPT {
            *self = Self::default();
        }
    }
}
