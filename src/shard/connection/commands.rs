//! What a client asks for.

use bytes::Bytes;

use super::conn::Sub;
use super::life::Occasion;
use super::permission::Permission;
use super::trace;
use crate::auth::{AccountNo, Receives};
use crate::base::subject;
use crate::shard::io::Io;
use crate::shard::neighbours::delivery::GROUPS_ONLY;
use crate::shard::routing::latency::is_measured;
use crate::shard::routing::traced::headers::TraceOptions;
use crate::shard::routing::traced::{TraceRequest, Verdict};
use crate::shard::service::purpose::is_for_all_servers;
use crate::shard::slots::{ConnSlot, SubSlot};
use crate::shard::{Config, Local, Router, Shard};
use crate::wire::errors::{CloseReason, Violation};
use crate::wire::message::{Message, Tail};
use crate::wire::parser::{Command, Publish};
use crate::wire::{connect, mqtt};

/// Longest queue group name; ring items give its length 16 bits.
const QUEUE_NAME_MAX: usize = u16::MAX as usize;
/// Queue group name that the reference reserves.
const RESERVED_QUEUE: &[u8] = b"_sys_";
/// A client gets so many subscriptions to short subjects however short memory is: it takes some to free any.
const ASSURED_SUBSCRIPTIONS: usize = 16;
const SHORT_SUBJECT_BYTES: usize = 64;

/// What a subscription takes on all shards, about.
fn memory_bytes(sub: &Sub, shards: u16) -> isize {
    (sub.sid.len() + interest_bytes(&sub.subject, sub.queue.as_deref(), shards)) as isize
}

/// The same for one of another server, which has no id.
pub(crate) fn interest_bytes(subject: &[u8], queue: Option<&[u8]>, shards: u16) -> usize {
    let nodes = if subject::has_wildcard(subject) { subject::tokens(subject).count() } else { 1 };
    128 + (80 * nodes + subject.len() + queue.map_or(0, <[u8]>::len)) * (1 + usize::from(shards))
}

impl Shard {
    /// Executes one command. `block` is the block that it borrows from, if that can be shared. `true` if the
    /// connection's options may have changed or it may be closing.
    #[inline]
    pub(crate) fn execute<I: Io>(
        &mut self,
        io: &mut I,
        slot: ConnSlot,
        command: Command<'_>,
        block: Option<&Bytes>,
    ) -> bool {
        if self.local.tracer.observes {
            trace::command(&self.local.conns[slot], &command);
        }
        match command {
            Command::Publish(publish) => {
                self.local.conns[slot].rate_limit.iter_mut().for_each(|limit| limit.advance());
                self.publish_command(io, slot, &publish, block);
                false
            }
            Command::Ping => {
                self.local.pong(slot);
                false
            }
            other => {
                self.execute_rare(io, slot, other);
                true
            }
        }
    }

    fn execute_rare<I: Io>(&mut self, io: &mut I, slot: ConnSlot, command: Command<'_>) {
        if let Command::Subscribe { .. } | Command::Unsubscribe { .. } | Command::Connect(_) = command {
            self.local.conns[slot].traffic.last_activity = self.local.now;
        }
        match command {
            Command::Subscribe { subject, queue, sid } => {
                self.router.subscribe(&mut self.local, slot, subject, queue, sid)
            }
            Command::Unsubscribe { sid, max } => self.router.unsubscribe(&mut self.local, slot, sid, max),
            Command::Pong => {
                let conn = &mut self.local.conns[slot];
                if conn.pings.outstanding > 0 {
                    conn.pings.rtt = (self.local.now - conn.pings.sent_at).max(1);
                }
                conn.pings.outstanding = 0;
            }
            Command::Connect(json) => self.connect(io, slot, json),
            Command::Info(json) => {
                if !connect::is_object(json) {
                    self.close(slot, CloseReason::ParseError);
                }
            }
            Command::Error(text) => {
                let label = self.local.conns[slot].label();
                tracing::error!("{label} - Client Error {}", String::from_utf8_lossy(text));
                self.close(slot, CloseReason::ClientError);
            }
            Command::Ok | Command::Publish(_) | Command::Ping => {}
        }
    }

    #[inline]
    fn publish_command<I: Io>(&mut self, io: &mut I, slot: ConnSlot, publish: &Publish<'_>, block: Option<&Bytes>) {
        let conn = &self.local.conns[slot];
        let account = conn.account;
        if conn.options.pedantic && !subject::is_valid_literal(publish.subject) {
            self.local.violation(slot, &Violation::InvalidPublishSubject);
        }
        if publish.header_bytes != 0
            && let Some(options) = self.router.trace_options(account, &publish.body[..publish.header_bytes])
        {
            return self.publish_traced(io, slot, publish, block, options);
        }
        self.publish_permitted(io, slot, publish, block);
    }

    #[cold]
    fn publish_traced<I: Io>(
        &mut self,
        io: &mut I,
        slot: ConnSlot,
        publish: &Publish<'_>,
        block: Option<&Bytes>,
        options: TraceOptions<'_>,
    ) {
        let Publish { subject, body, header_bytes, .. } = *publish;
        let account = self.local.conns[slot].account;
        let request = TraceRequest { account, options, subject, body, header_bytes, size: publish.size() };
        match self.router.begin_trace(&mut self.local, slot, request) {
            Verdict::Traced => {
                self.publish_permitted(io, slot, publish, block);
                self.end_trace(io);
            }
            Verdict::Untraced(body, header_bytes) => {
                let sizes = (header_bytes.to_string(), (body.len() - 2).to_string());
                let size_text = (sizes.0.as_bytes(), sizes.1.as_bytes());
                let untraced = Publish { header_bytes, size_text, body: &body, tail: None, ..*publish };
                self.publish_permitted(io, slot, &untraced, None);
            }
            Verdict::Dropped => {}
        }
    }

    /// Publishes a message, if the client may.
    #[inline(always)]
    fn publish_permitted<I: Io>(&mut self, io: &mut I, slot: ConnSlot, publish: &Publish<'_>, block: Option<&Bytes>) {
        let conn = &self.local.conns[slot];
        let (account, options, mut rules) = (conn.account, conn.options, conn.rules());
        let mapped = if self.router.accounts[account].maps {
            self.router.map(&self.local, account, publish.subject)
        } else {
            None
        };
        // What a mapping makes of the subject is what has to be allowed.
        let subject = mapped.as_deref().unwrap_or(publish.subject);
        let mut has_reserved_reply = false;
        if may_be_reserved(subject) || may_be_reserved(publish.reply) {
            if self.config.is_reserved_subject(account, subject) {
                return self.local.violation(slot, &Violation::Publish(subject));
            }
            has_reserved_reply = is_reserved_reply(publish.reply);
            if is_measured(subject) {
                self.router.measure_for_other(&mut self.local, slot, subject);
            }
        }
        if rules.is_some() && (options.pedantic || options.verbose || has_reserved_reply) {
            // What these are told depends on whether they may.
            if self.local.permission(slot, subject) == Permission::Denied {
                let conn = &mut self.local.conns[slot];
                return conn.count_publishes(&mut self.local.counters, 1, publish.size(), self.local.now);
            }
            rules = None;
        }
        if has_reserved_reply {
            return self.local.violation(slot, &Violation::PublishReply(publish.reply));
        }
        if options.verbose {
            self.local.say(slot, b"+OK\r\n");
        }
        let shared = block.map(|block| block.slice_ref(publish.body));
        let mut rebuilt = Vec::new();
        let (argument_bytes, tail) = match publish.tail.filter(|_| block.is_none()) {
            Some(tail) => (tail.len() - publish.body.len(), Tail::Joined(tail)),
            None => {
                rebuilt = std::mem::take(&mut self.rebuilt);
                Tail::rebuilt(&mut rebuilt, publish.reply, publish.size_text, publish.body, shared.as_ref())
            }
        };
        let message = Message {
            subject,
            to: b"",
            reply_bytes: publish.reply.len(),
            header_bytes: publish.header_bytes,
            argument_bytes,
            tail,
        };
        if self.config.may_be_built_in(subject) || self.config.has_other_servers && is_for_all_servers(subject) {
            let publisher = self.router.count_publisher(&mut self.local, slot, &message);
            self.publish_rarely(io, slot, &publisher, &message, rules);
        } else {
            self.publish(io, slot, &message, rules);
        }
        if rebuilt.capacity() > 0 {
            self.rebuilt = rebuilt;
        }
    }
}

impl Router {
    fn subscribe(&mut self, local: &mut Local, slot: ConnSlot, subject: &[u8], queue: Option<&[u8]>, sid: &[u8]) {
        match self.add_sub(local, slot, subject, queue, sid) {
            Ok(_) => local.confirm(slot),
            Err(violation) => local.violation(slot, &violation),
        }
    }

    /// Subscribes a client, if it may.
    pub(crate) fn add_sub<'a>(
        &mut self,
        local: &mut Local,
        slot: ConnSlot,
        subject: &'a [u8],
        queue: Option<&'a [u8]>,
        sid: &'a [u8],
    ) -> Result<SubSlot, Violation<'a>> {
        let conn = &local.conns[slot];
        if let Some(queue) = queue
            && (queue == RESERVED_QUEUE || queue.starts_with(GROUPS_ONLY) || queue.len() > QUEUE_NAME_MAX)
        {
            return Err(Violation::SubscribeQueue(subject, queue, sid));
        }
        let receives = match &conn.permits {
            None => Receives::All,
            Some(permits) => match (permits.rules().may_subscribe(subject, queue, &mut local.looks), queue) {
                (Some(receives), _) => receives,
                (None, None) => return Err(Violation::Subscribe(subject, sid)),
                (None, Some(queue)) => return Err(Violation::SubscribeQueue(subject, queue, sid)),
            },
        };
        if self.config.max_sub_tokens.is_some_and(|max| subject::tokens(subject).count() > max) {
            return Err(Violation::SubscribeTokens(subject, sid));
        }
        let facts = self.config.access.account(conn.account);
        let has_room = conn.subs.len() < ASSURED_SUBSCRIPTIONS && subject.len() <= SHORT_SUBJECT_BYTES
            || self.config.budget.takes_subscriptions_of(&facts.load);
        if !has_room || local.max_subs(slot).is_some_and(|max| conn.subs.len() >= max) {
            return Err(Violation::MaximumSubscriptions);
        }
        let account = conn.account;
        // A sid in use keeps its subscription, and nobody looks at the new subject.
        if let Some(known) = local.find_sub(slot, sid) {
            return Ok(known);
        }
        if !subject::is_valid_subscription(subject) {
            return Err(Violation::InvalidSubject);
        }
        let sub = Sub {
            conn: slot,
            sid: sid.into(),
            subject: subject.into(),
            queue: queue.map(Into::into),
            is_filtered: receives == Receives::Some,
            is_mqtt: conn.socket.is_mqtt,
            delivered: 0,
            max: u64::MAX,
        };
        self.accounts[account].charge_subscription(facts, memory_bytes(&sub, self.config.shards));
        let sub_slot = local.insert_sub(sub);
        self.accounts[account].subscribe(subject, queue, sub_slot);
        self.tell_filter(local, sub_slot, true);
        self.accounts[account].usage.inserts += 1;
        self.feed_all(local, slot);
        Ok(sub_slot)
    }

    fn unsubscribe(&mut self, local: &mut Local, slot: ConnSlot, sid: &[u8], max: u64) {
        if let Some(sub_slot) = local.find_sub(slot, sid) {
            let sub = &mut local.subs[sub_slot];
            if max > sub.delivered {
                sub.max = max;
            } else {
                self.remove_sub(local, sub_slot);
            }
            self.feed_all(local, slot);
        }
        local.confirm(slot);
    }

    /// Interest of this connection changes on every shard: its output follows that news.
    pub(crate) fn feed_all(&mut self, local: &mut Local, slot: ConnSlot) {
        if self.siblings.is_empty() {
            return;
        }
        let conn = &mut local.conns[slot];
        let fresh = self.siblings.all() - conn.fed;
        conn.fed |= fresh;
        self.siblings.feed(fresh, (slot, conn.cid));
    }

    /// Removes subscriptions that have had their last message.
    pub(crate) fn remove_finished(&mut self, local: &mut Local) {
        for sub_slot in std::mem::take(&mut local.due.finished) {
            let sub = &local.subs[sub_slot];
            tracing::debug!(
                "{} - Auto-unsubscribe limit of {} reached for sid '{}'",
                local.conns[sub.conn].label(),
                sub.max,
                String::from_utf8_lossy(&sub.sid)
            );
            self.remove_sub(local, sub_slot);
        }
    }

    fn tell_filter(&mut self, local: &mut Local, sub_slot: SubSlot, begins: bool) {
        let sub = &local.subs[sub_slot];
        let conn = &local.conns[sub.conn];
        self.siblings.push_filter(conn.account, sub, conn.permits.as_ref().map(|permits| permits.rules()), begins);
    }

    pub(crate) fn remove_sub(&mut self, local: &mut Local, sub_slot: SubSlot) {
        self.tell_filter(local, sub_slot, false);
        let sub = local.remove_sub(sub_slot);
        let conn = &local.conns[sub.conn];
        if local.tracer.observes {
            trace::removal(conn, &sub);
        }
        let account = &mut self.accounts[conn.account];
        account.unsubscribe(&sub.subject, sub.queue.as_deref(), sub_slot);
        account.usage.removes += 1;
        account.charge_subscription(self.config.access.account(conn.account), -memory_bytes(&sub, self.config.shards));
    }

    pub(crate) fn remove_all_subs(&mut self, local: &mut Local, slot: ConnSlot) {
        let mut subs: Vec<SubSlot> = local.conns[slot].subs.iter().copied().collect();
        // The order of a hash table differs from run to run, and a simulated run must not.
        subs.sort_unstable();
        for sub_slot in subs {
            self.remove_sub(local, sub_slot);
        }
    }
}

impl Config {
    /// Subjects that clients may not publish to: servers talk to each other there, some of it in the system account.
    pub(crate) fn is_reserved_subject(&self, account: AccountNo, subject: &[u8]) -> bool {
        let is_system = || self.access.account(account).is_system;
        ["_GR_.", "$GR.", crate::shard::system::TUNNEL_PREFIX, mqtt::link::PREFIX, crate::wire::dead_letters::PREFIX]
            .iter()
            .any(|prefix| subject.starts_with(prefix.as_bytes()))
            || subject.starts_with(b"$NRG.") && !is_system()
    }
}

impl Local {
    pub(crate) fn find_sub(&self, slot: ConnSlot, sid: &[u8]) -> Option<SubSlot> {
        let hash = std::hash::BuildHasher::hash_one(&self.hasher, sid);
        let subs = &self.conns[slot].subs;
        subs.find(hash, |sub| *self.subs[*sub].sid == *sid).copied()
    }

    fn insert_sub(&mut self, sub: Sub) -> SubSlot {
        let (slot, hash) = (sub.conn, std::hash::BuildHasher::hash_one(&self.hasher, &*sub.sid));
        let sub_slot = self.subs.insert(sub);
        let (subs, hasher) = (&self.subs, &self.hasher);
        let rehash = |sub: &SubSlot| std::hash::BuildHasher::hash_one(hasher, &*subs[*sub].sid);
        self.conns[slot].subs.insert_unique(hash, sub_slot, rehash);
        self.counters.subscriptions += 1;
        sub_slot
    }

    fn remove_sub(&mut self, sub_slot: SubSlot) -> Sub {
        let sub = self.subs.remove(sub_slot);
        let hash = std::hash::BuildHasher::hash_one(&self.hasher, &*sub.sid);
        if let Ok(entry) = self.conns[sub.conn].subs.find_entry(hash, |known| *known == sub_slot) {
            entry.remove();
        }
        self.counters.subscriptions -= 1;
        sub
    }

    /// The server's limit, or the account's or the user's if that is lower.
    fn max_subs(&self, slot: ConnSlot) -> Option<usize> {
        let conn = &self.conns[slot];
        let account = self.config.access.account(conn.account).limits.max_subscriptions;
        let user = conn.login.basis.limits().max_subscriptions;
        [self.config.max_subscriptions, account, user].into_iter().flatten().min()
    }

    /// Whether the client has more subscriptions than it may, or may have none at all: the reference has no room for it
    /// then. (It also closes those who have as many as they may, whenever accounts are read anew.)
    pub(crate) fn has_too_many_subs(&self, slot: ConnSlot) -> bool {
        let count = self.conns[slot].subs.len();
        self.max_subs(slot).is_some_and(|max| count > max || max == 0)
    }

    fn pong(&mut self, slot: ConnSlot) {
        self.say(slot, b"PONG\r\n");
        if self.conns[slot].pings.note_pong() {
            self.send_info(slot, Occasion::Connect);
        }
    }

    /// `+OK` to a verbose client.
    pub(crate) fn confirm(&mut self, slot: ConnSlot) {
        if self.conns[slot].options.verbose {
            self.say(slot, b"+OK\r\n");
        }
    }

    pub(crate) fn violation(&mut self, slot: ConnSlot, violation: &Violation<'_>) {
        self.tracer.note_violation(violation);
        if let Some(text) = violation.logged() {
            tracing::error!("{} - {text}", self.conns[slot].label());
        }
        self.say(slot, format!("-ERR '{violation}'\r\n").as_bytes());
    }

    /// Queues text of the protocol of NATS for a client, unless it speaks another or has had its last words.
    pub(crate) fn say(&mut self, slot: ConnSlot, text: &[u8]) {
        let conn = &mut self.conns[slot];
        if conn.closing.is_some() || conn.socket.is_mqtt {
            return;
        }
        conn.out.write(&mut self.buffers, text);
        self.due.write(slot, conn);
        if self.tracer.observes {
            trace::text(conn, text);
        }
        // A client that only asks and never reads is bounded like any other.
        if conn.out.pending() > self.thresholds.pending_max {
            self.due.large.push(slot);
        }
    }
}

/// Quick filter for reserved names, which begin with `$`, `_R` or `_G`.
#[inline(always)]
pub(crate) fn may_be_reserved(subject: &[u8]) -> bool {
    matches!(subject, [b'$', ..] | [b'_', b'R' | b'G', ..])
}

/// Reply subjects that clients may not use: servers answer on them.
pub(crate) fn is_reserved_reply(reply: &[u8]) -> bool {
    [&b"_R_."[..], b"_GR_.", b"$GR.", b"$JS.ACK."].iter().any(|prefix| reply.starts_with(prefix))
}
