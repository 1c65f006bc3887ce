//! Answers and advisories that wait for a commit.
//!
//! Streams and consumers come, change and go in a home as soon as that is decided. What is said about a stream's name
//! waits until those changes are committed, also where it only says that there is no such stream.
//!
//! What is said about a replicated stream waits for the proof of its group, and for a confirmation that this server
//! still leads it. It is dropped if the leadership ends first, as the outcome is unknown then.
//!
//! Answers to publishes can be [delayed](Answers::delay_acks) beyond their commit. Those of one publisher keep their order, and others pass them.

use std::collections::{BTreeMap, HashMap};

use foldhash::fast::RandomState;
use smallvec::SmallVec;

use super::{Context, Requester};
use crate::auth::AccountNo;
use crate::jetstream::advisories::{Advisory, StreamEvent};
use crate::jetstream::api::answers;
use crate::jetstream::api::errors::ApiError;
use crate::jetstream::{advisories, reply_address};
use crate::shard::service::{Letter, Outbox, Purpose};
use crate::storage::log::{Pending, StreamId};
use crate::storage::store::{Store, WaitingAnswers};

/// What a home has to say.
#[derive(Debug, Default)]
pub(super) struct Answers {
    waiting: WaitingAnswers<Head>,
    /// Those that wait for the proof of a replica, not for that of the log.
    replicated: WaitingAnswers<Head>,
    /// The replicas that are served, by account and name.
    replicas: HashMap<(AccountNo, Box<str>), StreamId, RandomState>,
    /// By account and name of the stream, until they are committed.
    changes: HashMap<(AccountNo, Box<str>), Changes, RandomState>,
    /// The earliest flush that deliveries wait for. They leave in the turn after it, and answers behind them.
    pub(super) deliveries: Option<Pending>,
    delayed: DelayedAcks,
}

/// Answers to publishes that are committed, for each stream that delays them.
#[derive(Debug, Default)]
struct DelayedAcks(BTreeMap<StreamId, Vec<DelayedAck>>);

/// With its text.
type DelayedAck = (Head, Box<[u8]>);

#[derive(Clone, Copy, Debug)]
enum Head {
    /// Its text is its subject, its headers and its payload.
    Message {
        account: AccountNo,
        purpose: Purpose,
        subject_bytes: u32,
        header_bytes: u32,
    },
    /// The answer to one publish. Its text is its subject and its payload.
    Ack {
        of: StreamId,
        account: AccountNo,
        subject_bytes: u32,
    },
    Acks(StreamId, AckRun),
}

/// The acknowledgements of messages with consecutive numbers. Its text is what each has before its number, and then the reply
/// subjects, each behind its length.
#[derive(Clone, Copy, Debug)]
pub(super) struct AckRun {
    account: AccountNo,
    first_seq: u64,
    prefix_bytes: u32,
}

/// What commits the creations, updates and deletions under one name.
#[derive(Clone, Copy, Debug)]
struct Changes {
    /// The last stream that had the name.
    of: StreamId,
    stream: Pending,
    /// Never before `stream`.
    consumers: Pending,
}

impl Answers {
    /// A replica is served under this name. What earlier streams of the name wait for means nothing to its proof.
    pub(super) fn open_replica(&mut self, account: AccountNo, name: &str, of: StreamId) {
        self.changes.remove(&(account, name.into()));
        self.replicas.insert((account, name.into()), of);
    }

    /// That has ended.
    pub(super) fn close_replica(&mut self, account: AccountNo, name: &str) {
        self.changes.remove(&(account, name.into()));
        if let Some(of) = self.replicas.remove(&(account, name.into())) {
            self.replicated.abandon(of);
        }
    }

    /// The cluster has deleted the stream of a replica, so the outcome of all that waits is known.
    pub(super) fn refuse_deleted(&mut self, out: &mut Outbox, name: &str, of: StreamId) {
        self.replicated.withdraw(of, |head, text| {
            head.for_each(text, |letter, body| {
                if letter.purpose == Purpose::Reply
                    && let Some(answer) = answers::after_deletion(&body[letter.header_bytes..], name)
                {
                    post(out, letter.account, letter.to, 0, &answer);
                }
            });
        });
    }

    /// Whether answers about replicas can be sent.
    pub(super) fn are_due(&self, store: &Store) -> bool {
        self.replicated.firsts().any(|(of, pending)| store.is_committed(of, pending))
    }

    /// A stream was created, updated or deleted. Returns what has to be committed before that is told.
    pub(super) fn stream_changed(&mut self, account: AccountNo, name: &str, of: StreamId, pending: Pending) -> Pending {
        let changes = self.change(account, name, of, pending);
        changes.stream = changes.stream.max(pending);
        changes.stream
    }

    /// The same for a consumer of that stream.
    pub(super) fn consumer_changed(
        &mut self,
        account: AccountNo,
        stream: &str,
        of: StreamId,
        pending: Pending,
    ) -> Pending {
        self.change(account, stream, of, pending).consumers
    }

    fn change(&mut self, account: AccountNo, name: &str, of: StreamId, pending: Pending) -> &mut Changes {
        let none = Changes { of, stream: Pending::NONE, consumers: Pending::NONE };
        let changes = self.changes.entry((account, name.into())).or_insert(none);
        (changes.of, changes.consumers) = (of, changes.consumers.max(pending));
        changes
    }

    fn changes_of(&self, account: AccountNo, stream: &str) -> Option<Changes> {
        if self.changes.is_empty() { None } else { self.changes.get(&(account, stream.into())).copied() }
    }

    /// What an answer waits for that tells whether there is a stream of that name, or what it is like.
    pub(super) fn stream_pending(&self, account: AccountNo, name: &str) -> Pending {
        self.changes_of(account, name).map_or(Pending::NONE, |changes| changes.stream)
    }

    /// What an answer waits for that tells which consumers a stream has.
    pub(super) fn consumers_pending(&self, account: AccountNo, stream: &str) -> Pending {
        self.changes_of(account, stream).map_or(Pending::NONE, |changes| changes.consumers)
    }

    /// Answers a request with these fields when `pending` is committed.
    pub(super) fn answer(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        pending: Pending,
        requester: &Requester,
        body: &impl serde::Serialize,
    ) {
        self.answer_with(context, of, pending, requester, b"", body);
    }

    /// The same with headers.
    pub(super) fn answer_with(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        pending: Pending,
        requester: &Requester,
        headers: &[u8],
        body: &impl serde::Serialize,
    ) {
        if !requester.reply.is_empty() {
            let pending = pending.max(self.stream_pending(requester.account, &requester.stream));
            let (letter, answer) =
                (Letter::to(requester.account, &requester.reply), answers::success(&requester.answer_type, body));
            self.push_message(context, of, pending, &letter, headers, &answer);
        }
    }

    /// Answers a request with an error.
    pub(super) fn refuse(&mut self, context: &mut Context<'_>, requester: &Requester, error: &ApiError) {
        let Some(Changes { of, stream, consumers }) = self.changes_of(requester.account, &requester.stream) else {
            return match self.replicas.get(&(requester.account, requester.stream.clone())) {
                Some(of) => self.refuse_after(context, *of, Pending::NONE, requester, error),
                None => refuse(context, requester, error),
            };
        };
        let pending = if requester.answer_type.starts_with("consumer") { consumers } else { stream };
        self.refuse_after(context, of, pending, requester, error);
    }

    /// Answers a request with an error that holds only if `pending` is committed.
    pub(super) fn refuse_after(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        pending: Pending,
        requester: &Requester,
        error: &ApiError,
    ) {
        let pending = pending.max(self.stream_pending(requester.account, &requester.stream));
        let answer = refusal(context, requester, error);
        self.push(context, of, pending, requester.account, &requester.reply, &answer);
    }

    /// Publishes an advisory when `pending` is committed.
    pub(super) fn announce(&mut self, context: &mut Context<'_>, of: StreamId, pending: Pending, advisory: &Advisory) {
        self.push_message(context, of, pending, &advisory.letter(), b"", &advisory.payload);
    }

    /// Sends a reply, if one is wanted, when `pending` is committed.
    #[inline]
    pub(super) fn push(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        pending: Pending,
        account: AccountNo,
        reply: &[u8],
        payload: &[u8],
    ) {
        if !reply.is_empty() {
            self.push_message(context, of, pending, &Letter::to(account, reply), b"", payload);
        }
    }

    /// Publishes a message when `pending` is committed.
    #[inline]
    pub(super) fn push_message(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        pending: Pending,
        letter: &Letter<'_>,
        headers: &[u8],
        payload: &[u8],
    ) {
        let Letter { account, purpose, to, .. } = *letter;
        let head =
            Head::Message { account, purpose, subject_bytes: to.len() as u32, header_bytes: headers.len() as u32 };
        match (self.queue_for(context, of, pending), headers) {
            (Some((queue, pending)), _) => queue.push(of, pending, head, [to, headers, payload]),
            (None, []) => send(context.out, letter, payload),
            (None, _) => {
                send(context.out, &Letter { header_bytes: headers.len(), ..*letter }, &[headers, payload].concat())
            }
        }
    }

    /// Answers a publish, if that is wanted, when `pending` is committed.
    #[inline]
    pub(super) fn push_ack(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        pending: Pending,
        account: AccountNo,
        reply: &[u8],
        payload: &[u8],
    ) {
        if reply.is_empty() {
            return;
        }
        let head = Head::Ack { of, account, subject_bytes: reply.len() as u32 };
        match self.queue_for(context, of, pending) {
            Some((queue, pending)) => queue.push(of, pending, head, [reply, payload]),
            None => match self.delayed.0.get_mut(&of) {
                Some(delayed) => delayed.push((head, [reply, payload].concat().into())),
                None => send(context.out, &Letter::to(account, reply), payload),
            },
        }
    }

    /// Acknowledges a run of publishes when `pending` is committed.
    pub(super) fn push_acks(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        pending: Pending,
        acks: AckRun,
        text: &[u8],
    ) {
        match self.queue_for(context, of, pending) {
            Some((queue, pending)) => queue.push(of, pending, Head::Acks(of, acks), [text]),
            None => self.delayed.send_or_keep(context.out, Head::Acks(of, acks), text),
        }
    }

    /// Keeps the answers to the publishes of a stream back, until [`Answers::resume_acks`].
    pub(super) fn delay_acks(&mut self, of: StreamId) {
        self.delayed.0.entry(of).or_default();
    }

    pub(super) fn resume_acks(&mut self, out: &mut Outbox, of: StreamId) {
        self.delayed.0.remove(&of).into_iter().flatten().for_each(|(head, text)| head.send(out, &text));
    }

    /// Sends those of publishers that await few. A publisher is known by its inbox, also behind another server.
    pub(super) fn send_few_acks(&mut self, out: &mut Outbox, of: StreamId) {
        self.delayed.take_few(of).into_iter().for_each(|(head, text)| head.send(out, &text));
    }

    /// Where an answer waits, and for what. `None` if it is to be sent now.
    #[inline]
    fn queue_for(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        pending: Pending,
    ) -> Option<(&mut WaitingAnswers<Head>, Pending)> {
        if !self.replicas.is_empty() && context.is_replica(of) {
            return Some((&mut self.replicated, context.store.confirmation(context.now, of, pending)));
        }
        if !context.is_flushed(pending) || self.deliveries.is_some_and(|first| context.is_flushed(first)) {
            return Some((&mut self.waiting, pending));
        }
        // What the last flush has set free goes first: clients count on the order.
        self.release_flushed(context);
        None
    }

    #[inline]
    fn release_flushed(&mut self, context: &mut Context<'_>) {
        if let Some(proof) = &context.proof {
            self.waiting.release(proof, |head, text| self.delayed.send_or_keep(context.out, head, text));
        }
    }

    /// Sends what is committed.
    #[inline]
    pub(super) fn release(&mut self, context: &mut Context<'_>) {
        self.release_flushed(context);
        if !self.replicas.is_empty() {
            let send = |head, text: &[u8]| self.delayed.send_or_keep(context.out, head, text);
            self.replicated.release_each(|of| context.store.proof_of(of), send);
        }
    }

    /// Sends what has waited for the commits that there have been.
    pub(super) fn turn(&mut self, context: &mut Context<'_>) {
        self.release(context);
        if !self.changes.is_empty() {
            self.changes.retain(|_, changes| !context.is_committed(changes.of, changes.consumers));
        }
    }

    pub(super) fn rest(&mut self) {
        self.waiting.rest();
        self.replicated.rest();
        self.changes.shrink_to_fit();
    }

    /// Publishes the advisory of a change that `pending` commits. Returns what answers about the stream wait for.
    pub(super) fn announce_stream(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        pending: Pending,
        account: AccountNo,
        name: &str,
        event: StreamEvent,
    ) -> Pending {
        let pending = self.stream_changed(account, name, of, pending);
        self.announce(context, of, pending, &advisories::stream(context, account, name, event));
        pending
    }
}

impl DelayedAcks {
    fn take_few(&mut self, of: StreamId) -> Vec<DelayedAck> {
        const FEW: usize = 16;
        let inbox = |(head, text): &DelayedAck| {
            let Head::Ack { subject_bytes, .. } = *head else { return None };
            let reply = &text[..subject_bytes as usize];
            Some(xxhash_rust::xxh3::xxh3_64(&reply[..memchr::memrchr(b'.', reply).unwrap_or(reply.len())]))
        };
        let Some(delayed) = self.0.get_mut(&of) else { return Vec::new() };
        let mut counts = HashMap::<u64, usize>::new();
        delayed.iter().filter_map(inbox).for_each(|inbox| *counts.entry(inbox).or_default() += 1);
        delayed.extract_if(.., |ack| inbox(ack).is_some_and(|inbox| counts[&inbox] <= FEW)).collect()
    }

    #[inline]
    fn send_or_keep(&mut self, out: &mut Outbox, head: Head, text: &[u8]) {
        if let Head::Ack { of, .. } | Head::Acks(of, _) = head
            && let Some(delayed) = self.0.get_mut(&of)
        {
            return delayed.push((head, text.into()));
        }
        head.send(out, text);
    }
}

impl Head {
    #[inline]
    fn send(self, out: &mut Outbox, text: &[u8]) {
        let Self::Acks(_, acks) = self else { return self.for_each(text, |letter, body| send(out, letter, body)) };
        acks.for_each(text, |reply, ack| {
            let to = reply_address::destination(out, acks.account, reply, ack);
            if !to.is_empty() {
                out.reply(acks.account, to, [ack]);
            }
        });
    }

    /// Visits its messages. Their bodies begin with the headers.
    #[inline]
    fn for_each(self, text: &[u8], mut visit: impl FnMut(&Letter<'_>, &[u8])) {
        match self {
            Self::Message { account, purpose, subject_bytes, header_bytes } => {
                let (to, body) = text.split_at(subject_bytes as usize);
                visit(&Letter { header_bytes: header_bytes as usize, purpose, ..Letter::to(account, to) }, body);
            }
            Self::Ack { account, subject_bytes, .. } => {
                let (to, body) = text.split_at(subject_bytes as usize);
                visit(&Letter::to(account, to), body);
            }
            Self::Acks(_, acks) => acks.for_each(text, |to, ack| visit(&Letter::to(acks.account, to), ack)),
        }
    }
}

impl AckRun {
    /// Replaces `text` with its own.
    pub(super) fn write<'a>(
        account: AccountNo,
        first_seq: u64,
        prefix: &[u8],
        replies: impl Iterator<Item = &'a [u8]>,
        text: &mut Vec<u8>,
    ) -> Self {
        prefix.clone_into(text);
        for reply in replies {
            text.extend_from_slice(&(reply.len() as u32).to_le_bytes());
            text.extend_from_slice(reply);
        }
        Self { account, first_seq, prefix_bytes: prefix.len() as u32 }
    }

    /// Visits each reply subject, which may be empty, with its acknowledgement.
    #[inline]
    fn for_each(self, text: &[u8], mut visit: impl FnMut(&[u8], &[u8])) {
        let (prefix, mut replies) = text.split_at(self.prefix_bytes as usize);
        let mut ack = SmallVec::<[u8; 128]>::from_slice(prefix);
        let mut seq = self.first_seq;
        while let Some((length, rest)) = replies.split_first_chunk() {
            match &mut ack[prefix.len()..] {
                [.., last_digit @ b'0'..=b'8', _] => *last_digit += 1,
                _ => {
                    ack.truncate(prefix.len());
                    ack.extend_from_slice(itoa::Buffer::new().format(seq).as_bytes());
                    ack.push(b'}');
                }
            }
            let (reply, rest) = rest.split_at(u32::from_le_bytes(*length) as usize);
            visit(reply, &ack);
            (replies, seq) = (rest, seq + 1);
        }
    }
}

/// Sends an answer at once. `body` begins with the headers.
pub(in crate::jetstream) fn post(out: &mut Outbox, account: AccountNo, reply: &[u8], header_bytes: usize, body: &[u8]) {
    send(out, &Letter { header_bytes, ..Letter::to(account, reply) }, body);
}

#[inline]
fn send(out: &mut Outbox, letter: &Letter<'_>, body: &[u8]) {
    let to = reply_address::destination(out, letter.account, letter.to, &body[letter.header_bytes..]);
    if to.is_empty() {
        return;
    }
    if let Letter { purpose: Purpose::Reply, header_bytes: 0, flow: 0, group: [], subject: [], reply: [], .. } = letter
    {
        return out.reply(letter.account, to, [body]);
    }
    let letter = Letter { to, payload_bytes: body.len() - letter.header_bytes, ..*letter };
    out.post(&letter, |bytes| bytes.extend_from_slice(body));
}

/// Answers a request at once with an error that depends on no stream.
pub(in crate::jetstream) fn refuse(context: &mut Context<'_>, requester: &Requester, error: &ApiError) {
    let answer = refusal(context, requester, error);
    if !requester.reply.is_empty() {
        post(context.out, requester.account, &requester.reply, 0, &answer);
    }
}

/// Counts a refusal, and makes its answer.
fn refusal(context: &Context<'_>, requester: &Requester, error: &ApiError) -> Vec<u8> {
    context.server.accounts.count_refusal(requester.account);
    answers::failure(&requester.answer_type, error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_publisher_that_awaits_few_acks_is_told_from_a_flood() {
        let of = StreamId(std::num::NonZeroU64::MIN);
        let ack = |reply: String| {
            let head = Head::Ack { of, account: AccountNo::DEFAULT, subject_bytes: reply.len() as u32 };
            (head, format!("{reply}{{}}").into_bytes().into())
        };
        let flood = (0..17).map(|number| format!("_INBOX.flood.{number}"));
        let replies = flood.chain(["_INBOX.batch.1", "plain", "_INBOX.batch.2"].map(str::to_owned));
        let mut delayed = DelayedAcks([(of, replies.map(ack).collect())].into());
        let few = Vec::from_iter(delayed.take_few(of).into_iter().map(|(_, text)| text.escape_ascii().to_string()));
        assert_eq!(few, ["_INBOX.batch.1{}", "plain{}", "_INBOX.batch.2{}"]);
        assert_eq!(delayed.0[&of].len(), 17);
    }
}
