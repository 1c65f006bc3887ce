//! Copies dead letters to their targets, and acknowledges each when its copy is committed there.
//!
//! A consumer's *mover* works in rounds. It [chooses](super::attempts) some dead letters, waits until the records that say so are
//! committed, reads and sends them, and waits for the answers. Nothing of a mover is recorded: a new leader sends again what is
//! left, and the target knows a copy by its id.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use foldhash::fast::RandomState;
use indexmap::IndexSet;
use serde::Deserialize;

use super::attempts::{Attempt, Attempts, Outcome};
use super::term_details::TermDetails;
use super::ties::{Ties, Witness};
use super::{ConsumerEntry, Consumers};
use crate::auth::AccountNo;
use crate::base::clock::{Tick, Time};
use crate::config::queues::Cause;
use crate::jetstream::api::time::WireTime;
use crate::jetstream::home::publish::refusal_of;
use crate::jetstream::home::table::Streams;
use crate::jetstream::home::{Context, Timer, Timers};
use crate::shard::service::{Interest, Letter, Purpose, ServiceMessage, Subscription};
use crate::storage::consumer::{Consumer, DeadLetter};
use crate::storage::log::{Message, Pending};
use crate::storage::store::{ConsumerKey, Got, ReadError, Store};
use crate::storage::stream::RefusalReason;
use crate::wire::dead_letters as wire;
use crate::wire::headers::HEADERS_MAX;
use crate::wire::moves::MovedTo;

const ROUND_LETTERS_MAX: usize = 256;
/// The bytes after which a round ends. They double with each full round that is quick, and halve with a slow one: the way to
/// the target may be a narrow link that the servers need for other things.
const WINDOW_BYTES_MIN: usize = 16 << 10;
const WINDOW_BYTES_MAX: usize = 1 << 20;
const QUICK_NS: i64 = 250_000_000;
/// What the movers of a home send in one turn, and how many of them are woken in it.
const TURN_BYTES_MAX: usize = 1 << 20;
const TURN_MOVERS_MAX: usize = 64;
/// For the answers of a round, and more for each of its bytes.
const TIMEOUT_NS: i64 = 2_000_000_000;
const TIMEOUT_NS_PER_BYTE: i64 = 10_000;
/// How often a mover looks whether its stream is served.
const POLL_NS: i64 = 50_000_000;
/// The log hears of a failure once it has lasted so long, which an election does not, and then so often.
const WARNING_DELAY_NS: i64 = 5_000_000_000;
const WARNING_INTERVAL_NS: i64 = 60_000_000_000;
/// Ends circles of streams that give each other their dead letters.
const HOPS_MAX: u32 = 8;

/// Those of one home.
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct Movers {
    /// Of the consumers that have had a dead letter.
    all: HashMap<ConsumerKey, Mover, RandomState>,
    by_token: HashMap<u64, ConsumerKey, RandomState>,
    woken: IndexSet<ConsumerKey, RandomState>,
    /// Those that wait for a commit or a read.
    waiting: BTreeSet<ConsumerKey>,
    pub(in crate::jetstream::home) details: TermDetails,
}

#[derive(Debug)]
struct Mover {
    /// For the answers.
    subscription: Subscription,
    token: u64,
    attempts: Attempts,
    /// Of this round: what is yet to be sent, the commit that this waits for, and what is not answered, with its bytes.
    unsent: VecDeque<Attempt>,
    pending: Pending,
    unanswered: BTreeMap<u64, usize>,
    round_bytes: usize,
    window_bytes: usize,
    sent_at: Tick,
    outcome: Outcome,
    /// When answers are overdue, or a pause is over.
    due: Option<Tick>,
    failure: Option<Failure>,
    stored: u64,
}

/// The last one, while [`Attempts::is_failing`].
#[derive(Debug)]
struct Failure {
    error: String,
    next_warning: Tick,
}

/// What a mover needs for a step.
struct Work<'a, 'b> {
    context: &'a mut Context<'b>,
    timers: &'a mut Timers,
    details: &'a mut TermDetails,
    ties: &'a mut Ties,
    mover: &'a mut Mover,
    key: ConsumerKey,
    entry: &'a ConsumerEntry,
    account: &'a str,
    /// When its stream was restored, or 0.
    restored: Time,
    target: &'a str,
}

/// The answer to a publish.
#[derive(Deserialize)]
struct Answer {
    stream: String,
    #[serde(default)]
    seq: u64,
    #[serde(default)]
    duplicate: bool,
    created: Option<Time>,
    error: Option<AnswerError>,
}

#[derive(Deserialize)]
struct AnswerError {
    description: String,
}

impl Movers {
    pub(super) fn open(store: &Store) -> Self {
        Self { details: TermDetails::open(store), ..Self::default() }
    }

    pub(in crate::jetstream::home) fn wake(&mut self, key: ConsumerKey) {
        self.woken.insert(key);
    }

    pub(super) fn add_letter(&mut self, key: ConsumerKey, seq: u64) {
        self.all.get_mut(&key).into_iter().for_each(|mover| mover.attempts.add(seq));
        self.wake(key);
    }

    /// Whether a turn is due, given that a read `has_found` something or not.
    pub(in crate::jetstream::home) fn goes_on(&self, store: &Store, has_found: bool) -> bool {
        let goes_on = |key: &ConsumerKey| match self.all[key].pending {
            Pending::NONE => has_found,
            pending => store.is_committed(key.stream, pending),
        };
        !self.woken.is_empty() || self.waiting.iter().any(goes_on)
    }

    /// How many dead letters of a consumer were stored since it was opened here.
    pub(super) fn stored(&self, key: ConsumerKey) -> u64 {
        self.all.get(&key).map_or(0, |mover| mover.stored)
    }

    pub(super) fn error(&self, key: ConsumerKey) -> Option<&str> {
        Some(&self.all.get(&key)?.failure.as_ref()?.error)
    }

    /// A consumer is served here no longer, or has another target.
    pub(super) fn close(&mut self, context: &mut Context<'_>, timers: &mut Timers, key: ConsumerKey) {
        self.details.close(key);
        let Some(mut mover) = self.all.remove(&key) else { return };
        let Subscription { account, tag, pattern, .. } = &mover.subscription;
        context.out.unsubscribe(*account, *tag, pattern);
        mover.set_timer(timers, key, None);
        self.by_token.remove(&mover.token);
        self.waiting.remove(&key);
    }

    fn add(&mut self, context: &mut Context<'_>, streams: &Streams, key: ConsumerKey, account: AccountNo) {
        let token = context.random.u64(..);
        let subscription =
            streams.dead_letter_subscription(context, key.stream, account, wire::answer_subject(token, '*'));
        context.out.subscribe(&subscription);
        self.by_token.insert(token, key);
        let (unsent, unanswered) = Default::default();
        let mover = Mover {
            subscription,
            token,
            attempts: Attempts::default(),
            unsent,
            pending: Pending::NONE,
            unanswered,
            round_bytes: 0,
            window_bytes: WINDOW_BYTES_MIN,
            sent_at: Tick::default(),
            outcome: Outcome::Done,
            due: None,
            failure: None,
            stored: 0,
        };
        self.all.insert(key, mover);
    }
}

impl Consumers {
    /// The movers' part of a turn.
    pub(in crate::jetstream::home) fn move_dead_letters(
        &mut self,
        context: &mut Context<'_>,
        streams: &Streams,
        timers: &mut Timers,
        interest: &mut dyn Interest,
    ) {
        let movers = &mut self.queues.movers;
        let may_go_on = |key: &ConsumerKey| context.is_committed(key.stream, movers.all[key].pending);
        let resumed = Vec::from_iter(movers.waiting.iter().copied().filter(may_go_on));
        resumed.iter().for_each(|key| _ = movers.waiting.remove(key));
        let bytes_max = context.out.bytes() + TURN_BYTES_MAX;
        let woken = movers.woken.drain(..movers.woken.len().min(TURN_MOVERS_MAX));
        let mut keys = Vec::from_iter(woken.chain(resumed)).into_iter();
        while let Some(key) = keys.next() {
            let (Some(entry), Some(stream)) = (self.entries.get(&key), streams.get(key.stream)) else { continue };
            let has_any = context.store.consumer(key).is_some_and(|consumer| consumer.dead_letters().count() > 0);
            if has_any && self.queues.settings.contains_key(&key) && !self.queues.movers.all.contains_key(&key) {
                self.queues.movers.add(context, streams, key, entry.account);
            }
            let is_served = stream.account.is_some() && !stream.intake.has_yielded;
            let Some(mut work) = self.work(context, streams, timers, key) else { continue };
            if !is_served {
                work.mover.set_timer(work.timers, key, Some(work.context.now.tick() + POLL_NS));
            } else if work.step(interest) {
                self.queues.movers.waiting.insert(key);
            }
            if context.out.bytes() > bytes_max {
                self.queues.movers.woken.extend(keys.by_ref());
            }
        }
    }

    /// A target has answered.
    pub(in crate::jetstream::home) fn dead_letter_answered(
        &mut self,
        context: &mut Context<'_>,
        streams: &Streams,
        timers: &mut Timers,
        (token, seq): (u64, u64),
        mail: &ServiceMessage<'_>,
    ) {
        let Some(&key) = self.queues.movers.by_token.get(&token) else { return };
        // A leader that is handing over records nothing more.
        let is_served = streams.get(key.stream).is_some_and(|stream| !stream.intake.has_yielded);
        let Some(mut work) = self.work(context, streams, timers, key).filter(|_| is_served) else { return };
        let answer = serde_json::from_slice::<Answer>(mail.payload).ok().filter(|answer| answer.stream == work.target);
        // Without a system account, clients see the reply subjects of letters, and can have acknowledgements sent there.
        let is_of_target =
            mail.source.purpose_in_cluster() == Some(Purpose::Request) || work.context.server.system_account.is_some();
        let Some(Answer { seq: copy, duplicate, created, error, .. }) =
            answer.filter(|it| is_of_target || it.error.is_some())
        else {
            return;
        };
        let awaited = work.mover.unanswered.remove(&seq).map(|bytes| Attempt { bytes, seq });
        match (error, awaited) {
            (None, _) => {
                let moved = MovedTo { stream: work.target, seq: copy, created };
                work.ties.note(work.context, key.stream, Witness::Target { is_duplicate: duplicate }, moved);
                work.stored(seq);
            }
            (Some(AnswerError { description }), Some(attempt)) => {
                let is_own = description == refusal_of(RefusalReason::MaxPerSubject).description;
                work.mover.attempts.refuse(attempt);
                let outcome = if is_own { Outcome::Skipped } else { Outcome::NoRoom };
                work.fail(outcome, &format!("refuses message {seq}: {description}"));
            }
            (Some(_), None) => {}
        }
        if awaited.is_some() && work.mover.unanswered.is_empty() && work.mover.unsent.is_empty() {
            work.end_round();
            self.queues.movers.wake(key);
        }
    }

    fn work<'a, 'b>(
        &'a mut self,
        context: &'a mut Context<'b>,
        streams: &'a Streams,
        timers: &'a mut Timers,
        key: ConsumerKey,
    ) -> Option<Work<'a, 'b>> {
        let Movers { all, details, .. } = &mut self.queues.movers;
        let (mover, entry) = (all.get_mut(&key)?, self.entries.get(&key)?);
        let (account, target) =
            (&streams.get(key.stream)?.account_name, self.queues.settings.get(&key)?.dead_letter.as_ref()?);
        let restored = streams[key.stream].recorded.restored.unwrap_or(0);
        Some(Work { context, timers, details, ties: &mut self.ties, mover, key, entry, account, restored, target })
    }
}

impl Mover {
    fn set_timer(&mut self, timers: &mut Timers, key: ConsumerKey, due: Option<Tick>) {
        if let Some(former) = std::mem::replace(&mut self.due, due) {
            timers.remove(&(former, Timer::DeadLetters(key)));
        }
        timers.extend(due.map(|due| (due, Timer::DeadLetters(key))));
    }
}

impl Work<'_, '_> {
    /// Goes on as far as it can. Returns whether it waits for a commit or a read.
    fn step(&mut self, interest: &mut dyn Interest) -> bool {
        let now = self.context.now.tick();
        if self.mover.unsent.is_empty() {
            if self.mover.unanswered.is_empty() {
                self.begin_round(interest);
            } else if self.mover.due.is_some_and(|due| now < due) {
                return false;
            } else {
                std::mem::take(&mut self.mover.unanswered).into_keys().for_each(|seq| self.mover.attempts.add(seq));
                self.fail(Outcome::Unreachable, "does not answer");
            }
        }
        if !self.mover.unsent.is_empty() && !self.context.is_committed(self.key.stream, self.mover.pending) {
            return true;
        }
        self.mover.pending = Pending::NONE;
        let has_letters = !self.mover.unsent.is_empty();
        while let Some(&next) = self.mover.unsent.front().filter(|_| self.mover.round_bytes < self.mover.window_bytes) {
            if !self.send(next) {
                return true;
            }
            self.mover.unsent.pop_front();
        }
        self.mover.unsent.clear();
        if !self.mover.unanswered.is_empty() {
            self.mover.sent_at = now;
            let timeout_ns = TIMEOUT_NS + TIMEOUT_NS_PER_BYTE * self.mover.round_bytes as i64;
            self.mover.set_timer(self.timers, self.key, Some(now + timeout_ns));
        } else if has_letters || self.mover.outcome != Outcome::Done {
            self.end_round();
        }
        false
    }

    fn begin_round(&mut self, interest: &mut dyn Interest) {
        let (key, now, mover) = (self.key, self.context.now.tick(), &mut *self.mover);
        let Some(all) = self.context.store.consumer(key).map(Consumer::dead_letters).filter(|all| all.count() > 0)
        else {
            (mover.attempts, mover.failure, mover.unsent) = Default::default();
            mover.set_timer(self.timers, key, None);
            return self.details.remove_stale(self.context, key);
        };
        (mover.round_bytes, mover.sent_at) = (0, now);
        mover.attempts.reconcile(all.count(), || all.seqs());
        let chosen = mover.attempts.choose(now, ROUND_LETTERS_MAX);
        mover.set_timer(self.timers, key, mover.attempts.paused_until());
        if chosen.is_empty() {
            return;
        }
        if !interest.is_named(self.mover.subscription.account, &wire::target_subject(self.account, self.target), b"") {
            return self.fail(Outcome::Unreachable, "does not exist, has no leader, or does not take dead letters");
        }
        match self.context.store.sync_consumer(self.context.now, key) {
            Some(pending) => (self.mover.unsent, self.mover.pending) = (chosen.into(), pending),
            None => self.fail(Outcome::Unreachable, "gets nothing while the consumer's disk is full"),
        }
    }

    /// Has the next round begin.
    fn end_round(&mut self) {
        let (now, mover) = (self.context.now.tick(), &mut *self.mover);
        let (outcome, round_ns) = (std::mem::take(&mut mover.outcome), now - mover.sent_at);
        mover.window_bytes = match round_ns {
            _ if outcome >= Outcome::NoRoom => WINDOW_BYTES_MIN,
            QUICK_NS.. => WINDOW_BYTES_MIN.max(mover.window_bytes / 2),
            _ => (2 * mover.round_bytes).clamp(mover.window_bytes, WINDOW_BYTES_MAX),
        };
        // A timeout says nothing about the time that the letters have taken on their way.
        let way_ns = round_ns.min(TIMEOUT_NS_PER_BYTE * mover.round_bytes as i64);
        mover.attempts.end_round(now, outcome, if outcome == Outcome::Unreachable { 0 } else { way_ns });
        mover.failure.take_if(|_| !mover.attempts.is_failing());
        mover.set_timer(self.timers, self.key, Some(now));
    }

    /// Returns `false` if the message has to be read first.
    fn send(&mut self, chosen: Attempt) -> bool {
        let (key, seq) = (self.key, chosen.seq);
        let Some(letter) = self.context.store.consumer(key).and_then(|consumer| consumer.dead_letters().get(seq))
        else {
            self.mover.attempts.take(chosen);
            return true;
        };
        let detail = self.details.get(&self.context.store, key, seq);
        let detail = detail.filter(|_| letter.cause == Cause::Term).unwrap_or_default().to_vec();
        let mut copy = None;
        let got = self.context.store.get(key.stream, seq, |message| {
            let headers = headers_of((self.entry, self.restored), letter, message, &detail);
            copy = headers.map(|headers| (headers.len(), [&headers, message.payload].concat()));
        });
        let got = got.unwrap_or(Got::Nothing);
        if !matches!(got, Got::Later) {
            self.mover.attempts.take(chosen);
        }
        match (got, copy) {
            (Got::Later, _) => return false,
            (Got::Message, Some((header_bytes, _))) if header_bytes > HEADERS_MAX => {
                self.abandon(seq, "its headers leave no room for more");
            }
            (Got::Message, Some((header_bytes, bytes))) => {
                let (to, reply) =
                    (wire::target_subject(self.account, self.target), wire::answer_subject(self.mover.token, seq));
                let request = Letter::request(self.mover.subscription.account, &to);
                let letter =
                    Letter { reply: &reply, header_bytes, payload_bytes: bytes.len() - header_bytes, ..request };
                self.context.out.post(&letter, |out| out.extend_from_slice(&bytes));
                self.mover.unanswered.insert(seq, bytes.len());
                self.mover.round_bytes += bytes.len();
            }
            (Got::Message, None) => self.abandon(seq, &format!("it has been a dead letter {HOPS_MAX} times")),
            (Got::Unreadable(error @ ReadError::Damaged(_)), _) => self.abandon(seq, &error.to_string()),
            (Got::Unreadable(error), _) => {
                self.mover.attempts.refuse(chosen);
                self.fail(Outcome::Skipped, &format!("does not get message {seq}: {error}"));
            }
            (Got::Nothing, _) => _ = self.context.store.with_consumer(key, |consumer| consumer.removed(seq, seq)),
        }
        true
    }

    fn stored(&mut self, seq: u64) {
        if self.context.store.with_consumer(self.key, |consumer| consumer.dead_letter_stored(seq)) == Some(true) {
            self.mover.stored += 1;
        }
        self.mover.attempts.stored();
        self.details.remove(self.context, self.key, seq);
    }

    fn abandon(&mut self, seq: u64, why: &str) {
        let (account, ConsumerEntry { stream, name, .. }) = (self.account, self.entry);
        tracing::warn!(
            "JetStream consumer '{account} > {stream} > {name}' leaves dead letter {seq} in its stream: {why}"
        );
        self.context.store.with_consumer(self.key, |consumer| consumer.abandon_dead_letter(seq));
    }

    /// `what` is said of the target.
    fn fail(&mut self, outcome: Outcome, what: &str) {
        let (now, error) = (self.context.now.tick(), format!("stream {} {what}", self.target));
        let new = || Failure { error: String::new(), next_warning: now + WARNING_DELAY_NS };
        let failure = self.mover.failure.get_or_insert_with(new);
        if failure.next_warning <= now {
            failure.next_warning = now + WARNING_INTERVAL_NS;
            let (account, ConsumerEntry { stream, name, .. }) = (self.account, self.entry);
            tracing::warn!(
                "JetStream consumer '{account} > {stream} > {name}' keeps its dead letters: {}",
                error.escape_debug()
            );
        }
        (failure.error, self.mover.outcome) = (error, self.mover.outcome.max(outcome));
    }
}

/// `None` if the message has made too many hops.
fn headers_of(
    (entry, restored): (&ConsumerEntry, Time),
    letter: DeadLetter,
    message: &Message<'_>,
    detail: &[u8],
) -> Option<Vec<u8>> {
    let hops = Some(wire::hops(message.headers)).filter(|hops| *hops < HOPS_MAX)? + 1;
    let (ConsumerEntry { stream, name, .. }, Message { seq, time, .. }) = (entry, *message);
    let [seq_text, deliveries, hops] = [seq, letter.deliveries.into(), hops.into()].map(|number| number.to_string());
    let time_text = WireTime(Some(time)).text();
    let facts = [
        ("Stream", stream.as_bytes()),
        ("Consumer", name.as_bytes()),
        ("Subject", message.subject),
        ("Sequence", seq_text.as_bytes()),
        ("Time", time_text.as_bytes()),
        ("Deliveries", deliveries.as_bytes()),
        ("Reason", letter.cause.name().as_bytes()),
        ("Detail", detail),
        ("Hops", hops.as_bytes()),
    ];
    // The times tell it from a message of an earlier stream with that name, and from itself before a restore.
    Some(wire::headers(&format!("{stream}.{name}.{seq}.{time}.{restored}"), &facts, message.headers))
}
