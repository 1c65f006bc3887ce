//! The link between two servers. It keeps the order of what it does not lose.

use std::collections::VecDeque;

use crate::base::clock::Tick;

#[derive(Clone, Debug, Default)]
pub(super) struct Message {
    pub(super) subject: String,
    pub(super) reply: String,
    pub(super) headers: String,
    pub(super) payload: String,
}

/// What the copy's server sends.
#[derive(Debug)]
pub(super) enum Upward {
    Message(Message),
    Subscribe(String),
    Unsubscribe(String),
    /// A new connection begins with all subscriptions.
    Connect(Vec<String>),
}

/// One direction.
#[derive(Debug)]
pub(super) struct Lane<T> {
    under_way: VecDeque<(Tick, T)>,
    /// Nothing arrives before.
    pub(super) stalled_until: Tick,
    /// Messages that are sent before are lost, although the connection lasts.
    pub(super) drops_until: Tick,
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) up: Lane<Upward>,
    pub(super) down: Lane<Message>,
    /// One way.
    pub(super) delay: i64,
    /// The connection is dead, which neither end notices, and another is made then.
    pub(super) returns_at: Option<Tick>,
}

impl<T> Lane<T> {
    fn new() -> Self {
        Self { under_way: VecDeque::new(), stalled_until: Tick::MIN, drops_until: Tick::MIN }
    }

    fn due(&self) -> Option<Tick> {
        self.under_way.front().map(|(at, _)| self.stalled_until.max(*at))
    }

    pub(super) fn receive(&mut self, now: Tick) -> Option<T> {
        self.due().filter(|due| *due <= now)?;
        self.under_way.pop_front().map(|(_, item)| item)
    }
}

impl Link {
    pub(super) fn new(delay: i64) -> Self {
        Self { up: Lane::new(), down: Lane::new(), delay, returns_at: None }
    }

    pub(super) fn send_up(&mut self, now: Tick, item: Upward) {
        let is_dropped = now < self.up.drops_until && matches!(item, Upward::Message(_));
        if self.returns_at.is_none() && !is_dropped {
            self.up.under_way.push_back((now + self.delay, item));
        }
    }

    pub(super) fn send_down(&mut self, now: Tick, message: Message) {
        if self.returns_at.is_none() && now >= self.down.drops_until {
            self.down.under_way.push_back((now + self.delay, message));
        }
    }

    /// Loses what is under way, and all that is sent until then.
    pub(super) fn die(&mut self, until: Tick) {
        (self.up, self.down, self.returns_at) = (Lane::new(), Lane::new(), Some(until));
    }

    pub(super) fn due(&self) -> Option<Tick> {
        [self.up.due(), self.down.due(), self.returns_at].into_iter().flatten().min()
    }
}
