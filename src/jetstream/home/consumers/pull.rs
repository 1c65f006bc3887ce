//! Pull requests: somebody asks for messages, and says where to.

use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;

use super::{ConsumerHandler, Consumers};
use crate::auth::accounts::load::MemoryCharge;
use crate::auth::{AccessTable, AccountNo};
use crate::base::clock::Tick;
use crate::config::values::duration;
use crate::jetstream::api::config::consumer::ConsumerConfig;
use crate::jetstream::api::document;
use crate::jetstream::api::requests::NextRequest;
use crate::jetstream::api::subjects::number;
use crate::jetstream::home::{Agenda, Context, Task, Timer, Timers};
use crate::jetstream::relay::Passed;
use crate::shard::routing::crossing::ANSWER_PREFIX;
use crate::shard::service::{Interest, Letter, Outbox, PullRemainder, ReturnPath, Source, Surroundings};
use crate::storage::consumer::{Ended, NotAccepted, PullRequest, RequestId};
use crate::storage::store::{Barrier, ConsumerKey};

/// Shorter heartbeat intervals are raised to this, so that one request cannot keep a core busy.
const HEARTBEAT_NS_MIN: i64 = 1_000_000;
/// A heartbeat timer outlives its request. It is set at most this far ahead, so that such timers do not pile up.
const HEARTBEAT_TIMER_NS_MAX: i64 = 30_000_000_000;
/// Waiting requests are checked for their clients once per inactive threshold, but not more often than this.
const CHECK_NS_MIN: i64 = 100_000_000;
/// What a request takes while it waits, beside its reply subject.
const PULL_BYTES: usize = 384;
/// So many may wait on a consumer whose account has used up its memory.
const SHORT_WAITING: u32 = 16;

/// A request as it came.
#[derive(Clone, Debug)]
pub(in crate::jetstream::home) struct Asked {
    pub(in crate::jetstream::home) account: AccountNo,
    source: Source,
    subject: Box<[u8]>,
    pub(in crate::jetstream::home) reply: Box<[u8]>,
    path: Option<Box<ReturnPath>>,
    pub(in crate::jetstream::home) stream: Arc<str>,
    pub(super) consumer: Arc<str>,
    body: Box<[u8]>,
    /// Requests that nobody waits for have been dropped for it.
    has_room: bool,
    barrier: Barrier,
}

impl Asked {
    pub(in crate::jetstream::home) fn new(source: Source, passed: Passed<'_>, stream: &str, consumer: &str) -> Self {
        let (subject, reply, body) = (passed.subject.into(), passed.reply.into(), passed.payload.into());
        let (account, path, stream, consumer) = (passed.account, passed.return_path(), stream.into(), consumer.into());
        Self {
            account,
            source,
            subject,
            reply,
            path,
            stream,
            consumer,
            body,
            has_room: false,
            barrier: Barrier::default(),
        }
    }
}

/// Where the messages of a request go.
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct PullInbox {
    /// Id of the connection that the request has come from.
    pub(in crate::jetstream::home) client: u64,
    /// Its client may be one of another server.
    pub(super) is_remote: bool,
    pub(in crate::jetstream::home) reply: Box<[u8]>,
    /// Where `reply` leads, if the request has come through imports.
    path: Option<Box<ReturnPath>>,
    /// Whoever waits hears something so often, nanoseconds; zero for not.
    pub(in crate::jetstream::home) beat: i64,
    /// When something was sent last.
    pub(in crate::jetstream::home) active_at: Tick,
    /// The turn in which somebody was known to listen.
    pub(in crate::jetstream::home) heard_in: u64,
    memory: MemoryCharge,
}

impl PullInbox {
    /// For a request whose connection is not known.
    pub(super) fn remote(now: Tick, reply: Box<[u8]>, beat: i64) -> Self {
        let beat = if beat > 0 { beat.max(HEARTBEAT_NS_MIN) } else { 0 };
        Self { is_remote: true, reply, beat, active_at: now, ..Self::default() }
    }

    pub(super) fn uncharged_copy(&self) -> Self {
        Self { reply: self.reply.clone(), path: self.path.clone(), memory: MemoryCharge::default(), ..*self }
    }

    /// Whether a message would still reach the requester. `account` is the consumer's.
    pub(in crate::jetstream::home) fn is_reachable(
        &self,
        interest: &mut dyn Interest,
        account: AccountNo,
        now: Tick,
    ) -> bool {
        match &self.path {
            None => interest.is_wanted(account, &self.reply),
            Some(path) => !self.is_closed(now) && interest.is_wanted(path.account, &path.inbox),
        }
    }

    /// Whether it has come through an import, here or on another server.
    pub(super) fn is_imported(&self) -> bool {
        memchr::memmem::find(&self.reply, ANSWER_PREFIX).is_some()
    }

    /// Whether the imports that the request came through pass no more replies.
    fn is_closed(&self, now: Tick) -> bool {
        self.path.as_ref().is_some_and(|path| (now - self.active_at).unsigned_abs() >= path.timeout_ns)
    }
}

/// Sends a status line, perhaps with more headers (`Name: value\r\n`).
pub(in crate::jetstream) fn status(out: &mut Outbox, account: AccountNo, to: &[u8], line: &str, more: &str) {
    let headers = format!("NATS/1.0 {line}\r\n{more}\r\n");
    let letter = Letter { header_bytes: headers.len(), ..Letter::to(account, to) };
    out.post(&letter, |bytes| bytes.extend_from_slice(headers.as_bytes()));
}

/// What a request says in its body: JSON, a number, or nothing.
fn read(body: &[u8], config: &ConsumerConfig) -> Result<NextRequest, String> {
    let body = body.trim_ascii();
    if body.starts_with(b"{") {
        return document::read(body, false);
    }
    // What is neither is a request for one message.
    let batch = number(body).and_then(|batch| i64::try_from(batch).ok()).unwrap_or(1);
    let group = config.priority_groups.first().cloned().unwrap_or_default();
    Ok(NextRequest { batch, group, ..NextRequest::default() })
}

impl Consumers {
    fn take_pull(&mut self, context: &mut Context<'_>, agenda: &mut Agenda, key: ConsumerKey, mut asked: Asked) {
        let entry = self.entries.get_mut(&key).expect("its stream has named it");
        if asked.reply.is_empty() {
            return;
        }
        let say = |out: &mut Outbox, line: &str| status(out, asked.account, &asked.reply, line, "");
        if entry.push.is_some() {
            return say(context.out, "409 Consumer is push based");
        }
        let resumed = asked.source.purpose_in_cluster().and_then(|_| PullRemainder::decode(&asked.body));
        let mut request = match read(resumed.map_or(&asked.body, |(_, last)| last), &entry.config) {
            Ok(request) => request,
            Err(text) => return say(context.out, &format!("400 Bad Request - {text}")),
        };
        if request.idle_heartbeat > 0 && request.idle_heartbeat > request.expires / 2 {
            return say(context.out, "400 Bad Request - heartbeat value too large");
        }
        if let Some(wrong) = request.priority_error(&entry.config) {
            return say(context.out, &format!("400 Bad Request - {wrong}"));
        }
        let is_pinned = entry.is_of_pinned(&request.id, context.now.tick());
        if !request.id.is_empty() && !is_pinned {
            return say(context.out, "423 Nats-Pin-Id mismatch");
        }
        if request.expires < 0 {
            // Its time is over already.
            return say(context.out, "408 Request Timeout");
        }
        // It must neither miss what was stored nor get what was removed before an early acknowledgement.
        let is_early = !context.store.has_acknowledged(key.stream, &mut asked.barrier);
        // Its time begins when the leader may deliver, or a short one would always end first.
        if is_early || !context.store.is_counted(key) || !context.store.has_delivery_lease(context.now, key) {
            return agenda.tasks.push(Task::Pull(Box::new(asked)));
        }
        if let Some((remainder, _)) = resumed {
            let Some(PullRemainder { batch, max_bytes, expires }) =
                self.pull_totals.resume(key, &asked.reply, remainder)
            else {
                return;
            };
            if expires < 0 {
                return ended(context.out, asked.account, &asked.reply, Ended::Expired, batch, max_bytes);
            }
            // It may be the sum of several requests.
            let within = |wanted: i64, max: i64| if max > 0 { wanted.min(max) } else { wanted };
            request.batch = within(batch.into(), entry.config.max_batch);
            request.max_bytes = within(max_bytes.try_into().unwrap_or(i64::MAX), entry.config.max_bytes);
            request.expires = expires;
        }
        let now = context.now.tick();
        let batch = u32::try_from(request.batch.max(0)).unwrap_or(u32::MAX);
        // An export with single responses would drop the rest of a batch.
        let is_single = asked.path.as_ref().is_some_and(|path| path.is_single);
        let pull = PullRequest {
            batch: NonZeroU32::new(batch).filter(|_| !is_single).unwrap_or(NonZeroU32::MIN),
            expires: (request.expires > 0).then(|| now + request.expires),
            no_wait: request.no_wait,
            max_bytes: u64::try_from(request.max_bytes).ok().and_then(NonZeroU64::new),
            reply_bytes: entry.ack_head.len() as u32,
            priority: request.priority as u8,
            min_pending: u64::try_from(request.min_pending).ok().filter(|least| *least > 0),
            min_ack_pending: u64::try_from(request.min_ack_pending).ok().filter(|least| *least > 0),
            is_pinned,
        };
        let has_memory =
            entry.requests.len() < SHORT_WAITING as usize || context.server.has_room_to_grow(entry.account);
        let outcome = if has_memory {
            context.store.pull(context.now, key, pull)
        } else {
            Err(NotAccepted::Waiting(SHORT_WAITING))
        };
        if matches!(outcome, Err(NotAccepted::Waiting(_))) && !asked.has_room {
            self.crowded.push(key);
            return agenda.tasks.push(Task::Pull(Box::new(Asked { has_room: true, ..asked })));
        }
        self.pull_totals.count(key, &asked.reply, pull);
        match outcome {
            Ok(Some(id)) => {
                let (client, is_remote) = (asked.source.cid, context.server.fences.is_route(asked.source));
                let inbox = PullInbox::remote(now, asked.reply, request.idle_heartbeat);
                let inbox = PullInbox { client, is_remote, path: asked.path, ..inbox };
                self.add_pull(context, &mut agenda.timers, key, id, inbox);
            }
            Ok(None) => context.out.refuse(asked.account, asked.source, &asked.subject, &asked.reply),
            Err(NotAccepted::NoMessages) => say(context.out, "404 No Messages"),
            Err(NotAccepted::RequestsPending) => say(context.out, "408 Requests Pending"),
            Err(NotAccepted::Batch(max)) => say(context.out, &format!("409 Exceeded MaxRequestBatch of {max}")),
            Err(NotAccepted::Expires(max)) => {
                let max = duration::format(std::time::Duration::from_nanos(max.unsigned_abs()));
                say(context.out, &format!("409 Exceeded MaxRequestExpires of {max}"));
            }
            Err(NotAccepted::Bytes(max)) => say(context.out, &format!("409 Exceeded MaxRequestMaxBytes of {max}")),
            // Who expects heartbeats learns of it by their absence, and does not come back at once.
            Err(NotAccepted::Waiting(_)) if request.idle_heartbeat > 0 => {}
            Err(NotAccepted::Waiting(_)) => say(context.out, "409 Exceeded MaxWaiting"),
        }
    }

    /// Takes note of a request that the engine has accepted.
    pub(super) fn add_pull(
        &mut self,
        context: &Context<'_>,
        timers: &mut Timers,
        key: ConsumerKey,
        id: RequestId,
        mut inbox: PullInbox,
    ) {
        let now = context.now.tick();
        if inbox.beat > 0 {
            timers.insert((now + inbox.beat.min(HEARTBEAT_TIMER_NS_MAX), Timer::PullBeat(key, id.0)));
        }
        let entry = self.entries.get_mut(&key).expect("the caller has found it");
        let reply_bytes = inbox.reply.len() + inbox.path.as_ref().map_or(0, |path| path.inbox.len());
        inbox.memory.set(PULL_BYTES + reply_bytes, || context.server.accounts.load(entry.account));
        entry.requests.insert(id.0, inbox);
        self.plan_pull_check(timers, now, key);
        if context.is_replica(key.stream) {
            self.pulls.watch(key);
        }
    }

    /// Sets the timer that keeps requests of departed clients from holding off the inactive threshold, or from keeping much memory.
    pub(super) fn plan_pull_check(&mut self, timers: &mut Timers, now: Tick, key: ConsumerKey) {
        let Some(entry) = self.entries.get(&key) else { return };
        let threshold = Some(entry.config.inactive_threshold).filter(|it| *it > 0 && !entry.requests.is_empty());
        if threshold.is_some() || entry.requests.len() > SHORT_WAITING as usize {
            let interval = threshold.unwrap_or(i64::MAX).clamp(CHECK_NS_MIN, HEARTBEAT_TIMER_NS_MAX).unsigned_abs();
            // All requests of an interval share one timer.
            let due = Tick::from_nanos((now.nanos() + 1).next_multiple_of(interval));
            timers.insert((due, Timer::PullCheck(key)));
        }
    }

    /// Closes the requests that came through an import which the configuration no longer has.
    pub(in crate::jetstream) fn close_revoked_pulls(&mut self, access: &AccessTable) {
        let inboxes = self.entries.values_mut().flat_map(|entry| entry.requests.values_mut());
        for path in inboxes.filter_map(|inbox| inbox.path.as_mut()).filter(|path| !path.is_allowed_by(access)) {
            path.timeout_ns = 0;
        }
    }

    /// Drops the requests whose clients have gone, where their number is asked for, a place is needed or a check is due.
    pub(in crate::jetstream::home) fn drop_deserted_pulls(
        &mut self,
        context: &mut Context<'_>,
        around: &mut Surroundings<'_>,
    ) {
        let mut crowded = std::mem::take(&mut self.crowded);
        crowded.sort_unstable();
        crowded.dedup();
        for key in crowded {
            let Some(entry) = self.entries.get_mut(&key) else { continue };
            let (account, interest) = (entry.account, &mut around.interest);
            let mut is_deserted = |inbox: &PullInbox| !inbox.is_reachable(*interest, account, context.now.tick());
            let waiting = entry.requests.iter();
            let deserted = waiting.filter(|(_, inbox)| is_deserted(inbox)).map(|(id, _)| *id).collect::<Vec<_>>();
            for id in deserted {
                entry.requests.remove(&id);
                context.store.with_consumer(key, |consumer| {
                    // The client may have waited until just now.
                    consumer.note_activity(context.now.tick());
                    consumer.cancel(RequestId(id))
                });
            }
        }
    }

    /// Whoever waits for messages is told that the server is there, if nothing else has come for long.
    pub(in crate::jetstream::home) fn beat_pull(
        &mut self,
        context: &mut Context<'_>,
        timers: &mut Timers,
        key: ConsumerKey,
        request: u64,
    ) {
        let Some(entry) = self.entries.get_mut(&key) else { return };
        let Some(inbox) = entry.requests.get_mut(&request) else { return };
        let now = context.now.tick();
        if inbox.is_closed(now) {
            return;
        }
        if inbox.active_at + inbox.beat <= now {
            if context.store.with_consumer(key, |consumer| consumer.heartbeat_due(RequestId(request))) != Some(true) {
                return;
            }
            inbox.active_at = now;
            let more = last_delivery(context, key);
            status(context.out, entry.account, &inbox.reply, "100 Idle Heartbeat", &more);
        }
        let due = (inbox.active_at + inbox.beat).min(now + HEARTBEAT_TIMER_NS_MAX);
        timers.insert((due, Timer::PullBeat(key, request)));
    }
}

impl ConsumerHandler<'_> {
    /// Takes a request for messages.
    pub(in crate::jetstream::home) fn pull(&mut self, context: &mut Context<'_>, asked: Asked) {
        let key = self.streams.find(asked.account, asked.stream.as_bytes());
        match key.and_then(|of| self.streams.find_consumer(of, asked.consumer.as_bytes())) {
            Some(key) => self
                .consumers
                .behind_deliveries(context, key, |it, context| it.take_pull(context, self.agenda, key, asked)),
            None => context.out.refuse(asked.account, asked.source, &asked.subject, &asked.reply),
        }
    }
}

/// The headers of a heartbeat.
pub(in crate::jetstream::home) fn last_delivery(context: &Context<'_>, key: ConsumerKey) -> String {
    let delivered = context.store.consumer(key).map(|consumer| consumer.info().delivered).unwrap_or_default();
    format!("Nats-Last-Consumer: {}\r\nNats-Last-Stream: {}\r\n", delivered.consumer_seq, delivered.stream_seq)
}

/// What somebody is told whose request is over.
pub(in crate::jetstream::home) fn ended(
    out: &mut Outbox,
    account: AccountNo,
    reply: &[u8],
    reason: Ended,
    messages_left: u32,
    bytes_left: u64,
) {
    let left = || format!("Nats-Pending-Messages: {messages_left}\r\nNats-Pending-Bytes: {bytes_left}\r\n");
    let (line, more) = match reason {
        Ended::Fulfilled => return,
        Ended::BatchCompleted => ("409 Batch Completed", left()),
        Ended::BytesExceeded => ("409 Message Size Exceeds MaxBytes", left()),
        Ended::Expired => ("408 Request Timeout", left()),
        Ended::NoMessages => ("404 No Messages", String::new()),
        Ended::Unpinned => ("423 Nats-Wrong-Pin-Id", left()),
        Ended::Shutdown => ("409 Server Shutdown", left()),
        Ended::Deleted => ("409 Consumer Deleted", String::new()),
    };
    status(out, account, reply, line, &more);
}
