//! Pull requests: each wants a number of messages, in turn with the others.

use std::collections::VecDeque;
use std::num::{NonZeroU32, NonZeroU64};

use crate::base::clock::Tick;
use crate::storage::consumer::event::{Ended, Event};
use crate::storage::consumer::ledger::NEVER;

/// A pull request of one consumer. Never used twice in the consumer's life in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RequestId(pub(crate) u64);

/// What is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PullRequest {
    /// Messages wanted.
    pub(crate) batch: NonZeroU32,
    /// When it ends by itself; `None` never.
    pub(crate) expires: Option<Tick>,
    /// Whether it ends when there are no more messages. With `expires` it waits for the first one.
    pub(crate) no_wait: bool,
    /// Most bytes; `None` without limit.
    pub(crate) max_bytes: Option<NonZeroU64>,
    /// What each message costs of them beside its own bytes: the subject for its acknowledgement up to its numbers.
    /// With 0 these do not count either.
    pub(crate) reply_bytes: u32,
    /// Lower ones are served first, equal ones in turn.
    pub(crate) priority: u8,
    /// Served only while at least so many messages are undelivered …
    pub(crate) min_pending: Option<u64>,
    /// … or at least so many unacknowledged.
    pub(crate) min_ack_pending: Option<u64>,
    /// It comes from the client that gets all messages.
    pub(crate) is_pinned: bool,
}

impl PullRequest {
    /// A request for `batch` messages without any condition.
    #[must_use]
    pub fn of(batch: NonZeroU32) -> Self {
        Self {
            batch,
            expires: None,
            no_wait: false,
            max_bytes: None,
            reply_bytes: 0,
            priority: 0,
            min_pending: None,
            min_ack_pending: None,
            is_pinned: false,
        }
    }
}

/// Why a pull request is not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotAccepted {
    /// More messages than this are not allowed.
    Batch(u32),
    /// A longer life in ns than this, or none at all, is not allowed.
    Expires(i64),
    /// More bytes than this, or no limit, are not allowed.
    Bytes(u64),
    /// As many wait as may.
    Waiting(u32),
    /// It would not wait, and there are no messages.
    NoMessages,
    /// It would not wait, and other requests want all there are.
    RequestsPending,
}

#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) id: RequestId,
    pub(crate) left: u32,
    got_any: bool,
    /// Its client can take nothing at present: it is passed over.
    is_paused: bool,
    bytes_left: Option<u64>,
    ask: PullRequest,
    /// See [`Requests::pinned`].
    pin: u64,
}

impl Waiting {
    fn ended(&self, reason: Ended) -> Event {
        let bytes_left = self.bytes_left.unwrap_or(0);
        Event::RequestEnded { request: self.id, reason, messages_left: self.left, bytes_left }
    }

    fn ends_when_dry(&self) -> bool {
        self.ask.no_wait && (self.ask.expires.is_none() || self.got_any)
    }

    fn conditional(&self) -> bool {
        self.ask.min_pending.is_some() || self.ask.min_ack_pending.is_some()
    }

    fn met(&self, pending: u64, ack_pending: u64) -> bool {
        !self.conditional()
            || self.ask.min_pending.is_some_and(|least| pending >= least)
            || self.ask.min_ack_pending.is_some_and(|least| ack_pending >= least)
    }
}

/// The waiting requests, by priority, then in turn. Bounded by `max_waiting`.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    queue: VecDeque<Waiting>,
    last_id: u64,
    /// How many of them have conditions.
    conditional: u32,
    /// How many of them may not wait.
    impatient: u32,
    /// No request expires earlier; [`NEVER`] only if none does.
    earliest: Option<Tick>,
    /// Messages that all of them want.
    wanted: u64,
    /// Requests with this number get all messages, where one client does; 0 while there is none.
    pinned: u64,
    pins: u64,
}

impl Requests {
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Whether some of them are served only under conditions.
    pub(crate) fn have_conditions(&self) -> bool {
        self.conditional > 0
    }

    pub(crate) fn wanted(&self) -> u64 {
        self.wanted
    }

    pub(crate) fn earliest(&self) -> Tick {
        self.earliest.unwrap_or(NEVER)
    }

    pub(crate) fn push(&mut self, ask: PullRequest) -> RequestId {
        self.last_id += 1;
        let id = RequestId(self.last_id);
        let bytes_left = ask.max_bytes.map(NonZeroU64::get);
        let pin = if ask.is_pinned { self.pinned } else { 0 };
        let waiting = Waiting { id, left: ask.batch.get(), got_any: false, is_paused: false, bytes_left, ask, pin };
        self.wanted += u64::from(waiting.left);
        self.conditional += u32::from(waiting.conditional());
        self.impatient += u32::from(ask.no_wait);
        if let Some(expires) = ask.expires {
            self.earliest = Some(self.earliest().min(expires));
        }
        self.insert(waiting);
        id
    }

    /// What is left of each.
    pub(crate) fn remainders(&self) -> impl Iterator<Item = (RequestId, PullRequest)> {
        self.queue.iter().map(|waiting| {
            let batch = NonZeroU32::new(waiting.left).expect("a request ends with its last message");
            let expires = waiting.ask.expires.filter(|_| !(waiting.ask.no_wait && waiting.got_any));
            let max_bytes = waiting.bytes_left.and_then(NonZeroU64::new);
            (waiting.id, PullRequest { batch, expires, max_bytes, ..waiting.ask })
        })
    }

    /// Who gets the next message. `pins` if one client gets all of them.
    pub(crate) fn choose(&self, pins: bool, pending: u64, ack_pending: u64) -> Option<RequestId> {
        let is_served =
            |waiting: &Waiting| if pins { waiting.pin == self.pinned } else { waiting.met(pending, ack_pending) };
        self.queue.iter().find(|waiting| !waiting.is_paused && is_served(waiting)).map(|waiting| waiting.id)
    }

    /// How many more a request wants, if it is the only one and has no conditions; else zero.
    pub(crate) fn sole_credit(&self, id: RequestId) -> u32 {
        let is_sole = self.queue.len() == 1 && !self.have_conditions();
        self.queue.front().filter(|only| is_sole && only.id == id).map_or(0, |only| only.left)
    }

    /// Passes over the requests that `is_paused` names, and no others.
    pub(crate) fn pause(&mut self, is_paused: impl Fn(RequestId) -> bool) {
        self.queue.iter_mut().for_each(|waiting| waiting.is_paused = is_paused(waiting.id));
    }

    /// Takes `bytes` of a request for one message, and those of its `numbers` if they count. False if it is gone, or
    /// is now because they do not fit. If the consumer `pins`, its client gets all messages from now on, unless another does.
    #[inline]
    pub(crate) fn take(
        &mut self,
        id: RequestId,
        pins: bool,
        bytes: u64,
        numbers: impl FnOnce() -> u64,
        events: &mut Vec<Event>,
    ) -> bool {
        let Some(place) = self.place(id) else { return false };
        let waiting = &mut self.queue[place];
        let bytes = match waiting.ask.reply_bytes {
            reply if reply > 0 && waiting.bytes_left.is_some() => bytes + u64::from(reply) + numbers(),
            _ => bytes,
        };
        if waiting.bytes_left.is_some_and(|left| left < bytes) {
            events.push(waiting.ended(Ended::BytesExceeded));
            self.remove(place);
            return false;
        }
        if pins && self.pinned == 0 {
            self.pins += 1;
            (self.pinned, waiting.pin) = (self.pins, self.pins);
        }
        waiting.left -= 1;
        waiting.got_any = true;
        waiting.bytes_left = waiting.bytes_left.map(|left| left - bytes);
        self.wanted -= 1;
        let reason = match (waiting.left, waiting.bytes_left) {
            (_, Some(0)) | (0, None) => Some(Ended::Fulfilled),
            (0, Some(_)) => Some(Ended::BatchCompleted),
            _ => None,
        };
        if let Some(reason) = reason {
            events.push(waiting.ended(reason));
            self.remove(place);
        } else if self.queue.len() > 1
            && let Some(waiting) = self.queue.remove(place)
        {
            self.insert(waiting);
        }
        true
    }

    /// No client gets all messages any longer: its requests end.
    pub(crate) fn unpin(&mut self, events: &mut Vec<Event>) {
        let pinned = std::mem::take(&mut self.pinned);
        if pinned != 0 {
            self.end_where(Ended::Unpinned, events, |waiting| waiting.pin == pinned);
        }
    }

    /// Ends a request without an event.
    pub(crate) fn cancel(&mut self, id: RequestId) -> bool {
        let place = self.place(id);
        place.inspect(|place| self.remove(*place)).is_some()
    }

    /// Ends those whose time is up.
    pub(crate) fn expire(&mut self, now: Tick, events: &mut Vec<Event>) {
        if now < self.earliest() {
            return;
        }
        self.end_where(Ended::Expired, events, |waiting| waiting.ask.expires.is_some_and(|expires| expires <= now));
        self.earliest = self.queue.iter().filter_map(|waiting| waiting.ask.expires).min();
    }

    /// There are no more messages: ends those that do not wait.
    pub(crate) fn dry(&mut self, events: &mut Vec<Event>) {
        if self.impatient > 0 {
            self.end_where(Ended::NoMessages, events, Waiting::ends_when_dry);
        }
    }

    /// Ends those that do not wait and are not served although there are messages: their conditions are not met, or
    /// another client gets all.
    pub(crate) fn pass_over(&mut self, pins: bool, pending: u64, ack_pending: u64, events: &mut Vec<Event>) {
        if self.impatient > 0 && (pins || self.conditional > 0) {
            let pinned = self.pinned;
            self.end_where(Ended::NoMessages, events, |waiting| {
                let is_served = if pins { waiting.pin == pinned } else { waiting.met(pending, ack_pending) };
                waiting.ends_when_dry() && !is_served
            });
        }
    }

    pub(crate) fn shrink(&mut self) {
        self.queue.shrink_to_fit();
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.queue.capacity() * size_of::<Waiting>()
    }

    pub(crate) fn end_where(&mut self, reason: Ended, events: &mut Vec<Event>, ends: impl Fn(&Waiting) -> bool) {
        let mut place = 0;
        while place < self.queue.len() {
            if ends(&self.queue[place]) {
                events.push(self.queue[place].ended(reason));
                self.remove(place);
            } else {
                place += 1;
            }
        }
    }

    pub(crate) fn place(&self, id: RequestId) -> Option<usize> {
        self.queue.iter().position(|waiting| waiting.id == id)
    }

    fn insert(&mut self, waiting: Waiting) {
        let behind = self.queue.iter().rposition(|other| other.ask.priority <= waiting.ask.priority);
        self.queue.insert(behind.map_or(0, |place| place + 1), waiting);
    }

    fn remove(&mut self, place: usize) {
        if let Some(waiting) = self.queue.remove(place) {
            self.wanted -= u64::from(waiting.left);
            self.conditional -= u32::from(waiting.conditional());
            self.impatient -= u32::from(waiting.ask.no_wait);
        }
        if self.queue.is_empty() {
            self.earliest = None;
        }
    }
}
