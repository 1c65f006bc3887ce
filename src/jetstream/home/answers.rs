//! Answers that wait for a flush: acknowledgements of publishes, and all others.

use super::{Asker, Context, Home};
use crate::auth::AccountNo;
use crate::jetstream::api::answers;
use crate::jetstream::api::errors::ApiError;
use crate::jetstream::audit;
use crate::log::{Pending, Waiting};
use crate::shard::service::{Letter, Outbox, Purpose};

/// Bytes that an empty list keeps.
const TEXT_KEPT: usize = 256 << 10;

/// Answers in order: texts one behind the other.
#[derive(Debug, Default)]
pub(super) struct Answers {
    waiting: Waiting<Lengths>,
    /// Reply subject, headers and payload of each.
    text: Vec<u8>,
    /// Bytes of `text` that are done with.
    used: usize,
}

#[derive(Clone, Copy, Debug)]
struct Lengths {
    account: AccountNo,
    purpose: Purpose,
    reply: u32,
    headers: u32,
    payload: u32,
}

/// Sends an answer. `body` begins with the headers.
pub(in crate::jetstream) fn post(out: &mut Outbox, account: AccountNo, reply: &[u8], header_bytes: usize, body: &[u8]) {
    send(out, &Letter { header_bytes, ..Letter::to(account, reply) }, body);
}

#[inline]
fn send(out: &mut Outbox, letter: &Letter<'_>, body: &[u8]) {
    let to = audit::destination(out, letter.to, body);
    if to.is_empty() {
        return;
    }
    let letter = Letter { to, payload_bytes: body.len() - letter.header_bytes, ..*letter };
    out.post(&letter, |bytes| bytes.extend_from_slice(body));
}

impl Answers {
    /// Answers when `pending` is flushed; at once if nothing has to be waited for.
    #[inline]
    pub(super) fn push(
        &mut self,
        context: &mut Context<'_>,
        pending: Pending,
        account: AccountNo,
        reply: &[u8],
        payload: &[u8],
    ) {
        if reply.is_empty() {
            return;
        }
        if context.is_flushed(pending) {
            return post(context.out, account, reply, 0, payload);
        }
        self.wait(pending, account, Purpose::Reply, [reply, b"", payload]);
    }

    /// Publishes a message with headers when `pending` is flushed.
    pub(super) fn push_message(
        &mut self,
        context: &mut Context<'_>,
        pending: Pending,
        letter: &Letter<'_>,
        headers: &[u8],
        payload: &[u8],
    ) {
        if context.is_flushed(pending) {
            return send(context.out, &Letter { header_bytes: headers.len(), ..*letter }, &[headers, payload].concat());
        }
        self.wait(pending, letter.account, letter.purpose, [letter.to, headers, payload]);
    }

    #[inline]
    fn wait(&mut self, pending: Pending, account: AccountNo, purpose: Purpose, parts: [&[u8]; 3]) {
        parts.iter().for_each(|part| self.text.extend_from_slice(part));
        let [reply, headers, payload] = parts.map(|part| part.len() as u32);
        self.waiting.push(pending, Lengths { account, purpose, reply, headers, payload });
    }

    /// Sends what has waited for the flushes that there have been.
    pub(super) fn release(&mut self, context: &mut Context<'_>) {
        let Some(proof) = context.proof.filter(|_| !self.waiting.is_empty()) else { return };
        for Lengths { account, purpose, reply, headers, payload } in self.waiting.release(&proof) {
            let (reply, rest) = self.text[self.used..].split_at(reply as usize);
            let body = &rest[..(headers + payload) as usize];
            send(context.out, &Letter { header_bytes: headers as usize, purpose, ..Letter::to(account, reply) }, body);
            self.used += reply.len() + body.len();
        }
        if self.waiting.is_empty() {
            // Else publishers would get the acknowledgements of others.
            assert_eq!(self.used, self.text.len(), "each answer that waits has its text");
            self.text.clear();
            self.text.shrink_to(TEXT_KEPT);
            self.used = 0;
        } else if self.used > self.text.len() / 2 {
            self.text.drain(..std::mem::take(&mut self.used));
        }
    }

    pub(super) fn rest(&mut self) {
        if self.waiting.is_empty() {
            *self = Self::default();
        }
    }
}

impl Home {
    /// Answers a request with these members when `pending` is flushed.
    pub(super) fn answer(
        &mut self,
        context: &mut Context<'_>,
        pending: Pending,
        asker: &Asker,
        body: &impl serde::Serialize,
    ) {
        let answer = answers::success(&asker.answer_type, body);
        self.answers.push(context, pending, asker.account, &asker.reply, &answer);
    }

    /// Answers a request with an error.
    pub(super) fn refuse(&mut self, context: &mut Context<'_>, asker: &Asker, error: &ApiError) {
        refuse(context, asker, error);
    }

    /// Answers a request with an error that holds only if `pending` is committed.
    pub(super) fn refuse_after(
        &mut self,
        context: &mut Context<'_>,
        pending: Pending,
        asker: &Asker,
        error: &ApiError,
    ) {
        let answer = refusal(context, asker, error);
        self.answers.push(context, pending, asker.account, &asker.reply, &answer);
    }
}

/// Answers a request with an error.
pub(in crate::jetstream) fn refuse(context: &mut Context<'_>, asker: &Asker, error: &ApiError) {
    let answer = refusal(context, asker, error);
    if !asker.reply.is_empty() {
        post(context.out, asker.account, &asker.reply, 0, &answer);
    }
}

/// Counts a refusal, and makes its answer.
fn refusal(context: &Context<'_>, asker: &Asker, error: &ApiError) -> Vec<u8> {
    if let Some(account) = context.server.accounts.get(asker.account) {
        account.usage.refusals.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    }
    answers::failure(&asker.answer_type, error)
}
