//! What is left of the pull requests that this shard has passed to other servers.
//!
//! A leader that fails takes with it the requests that it had not told its followers of, and the messages that it had yet to
//! send. A route carries a request and all answers to it, so its shard knows what the client still waits for, and asks the next
//! leader for that. A status would not do: some clients wait on after it, and others take it for the end of their next request.
//!
//! Where the count is in doubt it is too low, since a job that nobody waits for would lie until its `ack_wait`.

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::fast::RandomState;
use indexmap::IndexMap;
use serde::{Deserialize, Serialize};

use super::Neighbours;
use super::descriptor::NeighbourDescriptor;
use crate::auth::AccountNo;
use crate::base::server_id::ServerId;
use crate::shard::service::{Interest, Letter, Outbox};
use crate::wire::headers::header_value;
use crate::wire::message::Message;

/// Beyond so many, one gives way. Requests that wait for long are known to the followers anyway.
const INBOXES_MAX: usize = 4096;
/// Of subjects and body. No client library sends more.
const PULL_BYTES_MAX: usize = 1 << 10;
const REMAINDER_PREFIX: &[u8] = b"remainder ";

/// A stream has got a leader.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LeaderChange {
    pub(crate) account: AccountNo,
    /// That of its pull requests, without the consumer.
    pub(crate) subject: String,
    pub(crate) leader: ServerId,
    /// The former one, unless that has handed over.
    pub(crate) failed: Option<ServerId>,
}

/// What an inbox waits for, in the fields of a pull request.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PullRemainder {
    pub(crate) batch: u32,
    /// 0 for any number.
    pub(crate) max_bytes: u64,
    /// 0 for never, and less if the time is over.
    pub(crate) expires: i64,
}

/// Those of one shard, by route, account and inbox.
#[derive(Debug, Default)]
pub(crate) struct ForwardedPulls {
    inboxes: IndexMap<Box<[u8]>, Inbox, RandomState>,
    /// Kept for its buffer.
    key: Vec<u8>,
    /// The place of the inbox that has given way last.
    evicted: usize,
}

#[derive(Debug)]
struct Inbox {
    route: Arc<NeighbourDescriptor>,
    account: AccountNo,
    remainder: PullRemainder,
    /// Of its last request: the time, and subject, reply subject and body with blanks between them.
    asked_at: u64,
    request: Box<[u8]>,
}

impl PullRemainder {
    /// With the body of the last request; `None` for the body of an ordinary request.
    pub(crate) fn decode(body: &[u8]) -> Option<(Self, &[u8])> {
        let mut parts = body.strip_prefix(REMAINDER_PREFIX)?.splitn(2, |byte| *byte == b' ');
        Some((serde_json::from_slice(parts.next()?).ok()?, parts.next()?))
    }

    fn encode(self, body: &[u8]) -> Vec<u8> {
        [REMAINDER_PREFIX, &serde_json::to_vec(&self).expect("numbers always serialise"), b" ", body].concat()
    }

    fn of_request(body: &[u8]) -> Option<Self> {
        let asked = match body.trim_ascii() {
            json @ [b'{', ..] => serde_json::from_slice(json).ok()?,
            other => Self { batch: number(other).unwrap_or(1), ..Self::default() },
        };
        Some(Self { batch: asked.batch.max(1), ..asked })
    }

    pub(crate) fn plus(self, batch: u32, bytes: u64) -> Self {
        Self { batch: self.batch.saturating_add(batch), max_bytes: self.max_bytes.saturating_add(bytes), ..self }
    }

    /// `None` if nothing is left.
    pub(crate) fn minus(self, batch: u32, bytes: u64) -> Option<Self> {
        let is_left = batch < self.batch && (self.max_bytes == 0 || bytes < self.max_bytes);
        is_left.then(|| Self { batch: self.batch - batch, max_bytes: self.max_bytes.saturating_sub(bytes), ..self })
    }
}

fn number<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.parse().ok()
}

impl Inbox {
    fn parts(&self) -> [&[u8]; 3] {
        let mut parts = self.request.splitn(3, |byte| *byte == b' ');
        [(); 3].map(|()| parts.next().expect("it was joined of three"))
    }

    /// [`PullRemainder::expires`], counted from now.
    fn expires(&self, now: u64) -> i64 {
        match self.remainder.expires.saturating_sub_unsigned(now - self.asked_at) {
            _ if self.remainder.expires == 0 => 0,
            ..=0 => -1,
            left => left,
        }
    }
}

impl ForwardedPulls {
    fn set_key(&mut self, route: u64, account: AccountNo, inbox: &[u8]) {
        self.key.clear();
        [&route.to_le_bytes()[..], &account.0.to_le_bytes(), inbox]
            .iter()
            .for_each(|part| self.key.extend_from_slice(part));
    }

    /// A request leaves on a route.
    pub(super) fn add(
        &mut self,
        now: u64,
        route: &Arc<NeighbourDescriptor>,
        account: AccountNo,
        request: &Message<'_>,
    ) {
        let parts @ [subject, reply, body] =
            [request.destination(), request.reply(), &request.body()[request.header_bytes..request.size()]];
        let fits = subject.len() + reply.len() + body.len() <= PULL_BYTES_MAX;
        let Some(mut remainder) = fits.then(|| PullRemainder::of_request(body)).flatten() else { return };
        self.set_key(route.address.id(), account, reply);
        if let Some(earlier) = self.inboxes.get(&self.key[..]) {
            let PullRemainder { batch, max_bytes, .. } = earlier.remainder;
            if earlier.parts()[0] == subject
                && earlier.expires(now) >= 0
                && (max_bytes == 0) == (remainder.max_bytes == 0)
            {
                remainder = remainder.plus(batch, max_bytes);
            }
        } else if self.inboxes.len() == INBOXES_MAX {
            self.evicted = (self.evicted + 1) % INBOXES_MAX;
            self.inboxes.swap_remove_index(self.evicted);
        }
        let inbox =
            Inbox { route: Arc::clone(route), account, remainder, asked_at: now, request: parts.join(&b' ').into() };
        self.inboxes.insert(self.key[..].into(), inbox);
    }

    /// A message has come on a route.
    #[inline]
    pub(super) fn count(&mut self, route: u64, account: AccountNo, message: &Message<'_>) {
        if !self.inboxes.is_empty() {
            self.count_answer(route, account, message);
        }
    }

    fn count_answer(&mut self, route: u64, account: AccountNo, message: &Message<'_>) {
        let (headers, is_status) = (&message.body()[..message.header_bytes], message.reply_bytes == 0);
        if is_status && (!headers.starts_with(b"NATS/1.0 ") || headers.starts_with(b"NATS/1.0 100")) {
            return;
        }
        self.set_key(route, account, message.destination());
        let Some((place, _, inbox)) = self.inboxes.get_full_mut(&self.key[..]) else { return };
        let used = if is_status {
            let [messages, bytes] = ["Nats-Pending-Messages", "Nats-Pending-Bytes"].map(|it| header_value(headers, it));
            messages.and_then(number).zip(bytes.and_then(number))
        } else {
            Some((1, (message.subject.len() + message.reply_bytes + message.size()) as u64))
        };
        match used.and_then(|(batch, bytes)| inbox.remainder.minus(batch, bytes)) {
            Some(left) => inbox.remainder = left,
            None => _ = self.inboxes.swap_remove_index(place),
        }
    }

    /// Forgets the requests whose time is over: the status for a client that has left does not come here.
    pub(crate) fn trim(&mut self, now: u64) {
        self.inboxes.retain(|_, inbox| inbox.expires(now) >= 0);
        self.inboxes.shrink_to_fit();
    }
}

impl Neighbours {
    /// Asks for what failed leaders owe. All requests for these streams are forgotten, as their answers take other routes now.
    pub(crate) fn resume_pulls(
        &mut self,
        now: u64,
        changes: &[LeaderChange],
        interest: &mut dyn Interest,
        out: &mut Outbox,
    ) {
        let changes: BTreeMap<_, _> = changes.iter().map(|it| ((it.account, it.subject.as_bytes()), it)).collect();
        self.pulls.inboxes.retain(|_, inbox| {
            let (account, [subject, reply, body]) = (inbox.account, inbox.parts());
            let stream = &subject[..memchr::memrchr(b'.', subject).unwrap_or(0)];
            let Some(change) = changes.get(&(account, stream)) else { return true };
            let server = ServerId::of(&inbox.route.settings.server_name);
            let is_served = change.leader == server && self.slots.contains_key(&inbox.route.address.id());
            if change.failed == Some(server) && !is_served && interest.is_wanted(account, reply) {
                let request = PullRemainder { expires: inbox.expires(now), ..inbox.remainder }.encode(body);
                let letter = Letter { reply, payload_bytes: request.len(), ..Letter::request(account, subject) };
                out.post(&letter, |bytes| bytes.extend_from_slice(&request));
            }
            false
        });
    }
}
