//! Push consumers: messages go where the configuration says, as long as somebody listens there.
//!
//! With flow control the receiver says now and then how far it is: after half of a window of bytes it is asked, and when
//! the window is full nothing more is sent before it answers. Each answer doubles the window, up to a limit.
//!
//! With the ack policy `flow_control` these answers are the acknowledgements: they say which message was the last. So the
//! receiver is also asked when as many messages wait as may, and with a heartbeat while any wait. A copier is asked as
//! soon as it has been sent all there is, so that a work queue empties within a round trip.

use super::pull::{last_delivery, status};
use super::ties::Witness;
use super::{ConsumerEntry, Consumers};
use crate::base::clock::Tick;
use crate::jetstream::api::config::consumer::{AckPolicy, ConsumerConfig};
use crate::jetstream::api::subjects::{ACK, FLOW_CONTROL, number};
use crate::jetstream::home::pacing::Pacing;
use crate::jetstream::home::table::Streams;
use crate::jetstream::home::{Context, Task, Timer, Timers};
use crate::shard::service::{Letter, Outbox, Surroundings};
use crate::storage::consumer::{MemberId, Reply};
use crate::storage::log::Pending;
use crate::storage::store::{CONSUMERS_PER_TURN, ConsumerKey};
use crate::wire::headers::header_value;
use crate::wire::moves::MovedTo;

/// Bytes under way at first, and at most.
const WINDOW_MIN: u64 = 2 << 20;
const WINDOW_MAX: u64 = 32 << 20;
/// Characters that tell a question about the flow.
const TOKEN_CHARS: usize = 4;

/// Where the messages of a push consumer go.
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct Push {
    /// The engine's member for whoever listens there; `None` while nobody does.
    pub(in crate::jetstream::home) member: Option<MemberId>,
    /// Any subscription matches the subject, wildcards included.
    pub(in crate::jetstream::home) has_subscriber: bool,
    /// Whoever made the consumer knows it: messages may come.
    pub(in crate::jetstream::home) is_told: bool,
    /// Its stream has begun anew, and whoever listens may still acknowledge the former numbers: nothing comes before a reset.
    pub(in crate::jetstream::home) awaits_reset: bool,
    /// Whoever listens hears something so often, nanoseconds; zero for not.
    beat: i64,
    /// When something was sent last.
    pub(in crate::jetstream::home) active_at: Tick,
    pub(in crate::jetstream::home) flow_control: Option<FlowControl>,
}

/// How much is under way to a receiver that says how far it is.
#[derive(Debug)]
pub(in crate::jetstream::home) struct FlowControl {
    window: u64,
    /// Bytes that were sent and not answered for.
    under_way: u64,
    /// The question that is not answered yet, and the bytes before it.
    asked: Option<(Vec<u8>, u64)>,
    /// With answers that acknowledge: how many messages wait for that, and how many may.
    unacknowledged: Option<(u64, u64)>,
}

impl Push {
    pub(in crate::jetstream::home) fn new(config: &ConsumerConfig) -> Self {
        let max = u64::try_from(config.max_ack_pending).unwrap_or(0);
        let unacknowledged = (config.ack_policy == AckPolicy::FlowControl).then_some((0, max));
        let flow_control = FlowControl { window: WINDOW_MIN, under_way: 0, asked: None, unacknowledged };
        let flow_control = config.flow_control.then_some(flow_control);
        Self { beat: config.idle_heartbeat, active_at: Tick::MIN, flow_control, ..Self::default() }
    }
}

impl FlowControl {
    /// Whether there is room for another message.
    pub(in crate::jetstream::home) fn has_room(&self) -> bool {
        self.under_way < self.window
    }

    /// Counts a message, which may be the last one for a copier. Returns whether the receiver is to be asked how far it is.
    pub(in crate::jetstream::home) fn sent(&mut self, bytes: u64, completes_copy: bool) -> bool {
        self.under_way += bytes;
        let wants_ack = self.unacknowledged.as_mut().is_some_and(|(waiting, max)| {
            *waiting += 1;
            *waiting >= *max || completes_copy
        });
        self.asked.is_none() && (wants_ack || self.under_way > self.window / 2)
    }

    /// Whether the receiver is to be asked although nothing comes. `num_ack_pending` includes what was sent before a
    /// restart.
    fn lacks_answer(&self, num_ack_pending: u64) -> bool {
        self.asked.is_none() && (self.unacknowledged.is_some() && num_ack_pending > 0 || !self.has_room())
    }

    fn answered(&mut self, subject: &[u8]) -> bool {
        let Some((_, bytes)) = self.asked.take_if(|(asked, _)| *asked == subject) else { return false };
        self.under_way -= bytes.min(self.under_way);
        self.window = (self.window * 2).min(WINDOW_MAX);
        true
    }
}

impl ConsumerEntry {
    /// Asks the receiver how far it is, with a new subject for the answer.
    pub(super) fn ask_for_flow(&mut self, out: &mut Outbox, random: &mut fastrand::Rng) {
        const HEADERS: &[u8] = b"NATS/1.0 100 FlowControl Request\r\n\r\n";
        let Some(flow) = self.push.as_mut().and_then(|push| push.flow_control.as_mut()) else { return };
        let mut subject = [FLOW_CONTROL, &self.ack_head[ACK.len()..]].concat();
        subject.extend(std::iter::repeat_with(|| random.alphanumeric() as u8).take(TOKEN_CHARS));
        let letter = Letter {
            group: self.config.deliver_group.as_bytes(),
            reply: &subject,
            header_bytes: HEADERS.len(),
            ..Letter::to(self.account, self.config.deliver_subject.as_bytes())
        };
        out.post(&letter, |bytes| bytes.extend_from_slice(HEADERS));
        flow.asked = Some((subject, flow.under_way));
    }
}

impl Consumers {
    /// Begins to look who listens where a push consumer delivers to.
    pub(super) fn bind(&mut self, context: &mut Context<'_>, key: ConsumerKey) {
        let Some(entry) = self.entries.get(&key).filter(|entry| entry.push.is_some()) else { return };
        let subject = entry.config.deliver_subject.as_bytes();
        context.store.with_consumer(key, |consumer| consumer.mark_as_push());
        context.out.watch(entry.account, subject);
        self.bound.entry((entry.account, subject.into())).or_default().push(key);
        self.touched.push(key);
    }

    /// Whoever has made or reset a consumer is being answered: messages may follow.
    pub(in crate::jetstream::home) fn let_deliver(&mut self, key: ConsumerKey) {
        if let Some(push) = self.entries.get_mut(&key).and_then(|entry| entry.push.as_mut())
            && !std::mem::replace(&mut push.is_told, true)
        {
            self.touched.push(key);
        }
    }

    /// The same with an answer that waits for `pending`. On a replica every answer waits, and no message may come before
    /// it.
    pub(super) fn let_deliver_after(
        &mut self,
        context: &mut Context<'_>,
        tasks: &mut Vec<Task>,
        key: ConsumerKey,
        pending: Pending,
    ) {
        if !context.is_replica(key.stream) || self.entries[&key].push.as_ref().is_none_or(|push| push.is_told) {
            return self.let_deliver(key);
        }
        let confirmed = context.store.confirmation(context.now, key.stream, pending);
        tasks.push(Task::LetDeliver(key, confirmed));
    }

    /// Ceases to look. Whoever listened gets nothing more.
    pub(super) fn unbind(&mut self, context: &mut Context<'_>, key: ConsumerKey) {
        let Some(entry) = self.entries.get_mut(&key) else { return };
        let Some(push) = &mut entry.push else { return };
        if let Some(member) = push.member.take() {
            context.store.with_consumer(key, |consumer| consumer.leave(context.now.tick(), member));
        }
        let subject = entry.config.deliver_subject.as_bytes();
        context.out.unwatch(entry.account, subject);
        let place = (entry.account, subject.into());
        if let Some(keys) = self.bound.get_mut(&place) {
            keys.retain(|known| *known != key);
            if keys.is_empty() {
                self.bound.remove(&place);
            }
        }
    }

    /// Somebody has begun or ceased to listen there.
    pub(in crate::jetstream) fn interest_changed(&mut self, account: crate::auth::AccountNo, subject: &[u8]) {
        if let Some(keys) = self.bound.get(&(account, subject.into())) {
            self.touched.extend(keys);
        }
    }

    /// Lets push consumers begin or cease to deliver.
    pub(in crate::jetstream::home) fn bind_receivers(
        &mut self,
        context: &mut Context<'_>,
        streams: &Streams,
        pacing: &Pacing,
        timers: &mut Timers,
        around: &mut Surroundings<'_>,
    ) {
        for key in self.touched.split_off(self.touched.len().saturating_sub(CONSUMERS_PER_TURN)) {
            if !streams.is_served(key) {
                continue;
            }
            let Some(entry) = self.entries.get_mut(&key) else { continue };
            let Some(push) = entry.push.as_mut().filter(|push| push.is_told && !push.awaits_reset) else { continue };
            let config = &entry.config;
            let (subject, group) = (config.deliver_subject.as_bytes(), config.deliver_group.as_bytes());
            pacing.forget(&mut entry.receivers);
            push.has_subscriber = around.interest.is_wanted(entry.account, subject);
            // A wildcard subscriber only looks on, and must not take the messages of a client that is away.
            let is_wanted = around.interest.is_named(entry.account, subject, group);
            let now = context.now.tick();
            match push.member {
                None if is_wanted => {
                    push.member = context.store.join(context.now, key, u32::MAX).ok().flatten();
                    push.active_at = now;
                    if push.beat > 0 {
                        timers.insert((now + push.beat, Timer::PushBeat(key)));
                    }
                }
                Some(member) if !is_wanted => {
                    push.member = None;
                    context.store.with_consumer(key, |consumer| consumer.leave(now, member));
                }
                _ => {}
            }
        }
    }

    /// Whoever listens is told that the server is there, if nothing else has come for long.
    pub(in crate::jetstream::home) fn beat_push(
        &mut self,
        context: &mut Context<'_>,
        timers: &mut Timers,
        key: ConsumerKey,
    ) {
        let Some(entry) = self.entries.get_mut(&key) else { return };
        let Some(push) = entry.push.as_mut().filter(|push| push.member.is_some()) else { return };
        let now = context.now.tick();
        let mut lacks_answer = false;
        if push.active_at + push.beat <= now {
            push.active_at = now;
            let mut more = last_delivery(context, key);
            if let Some((subject, _)) = push.flow_control.as_ref().and_then(|flow| flow.asked.as_ref()) {
                more.push_str(&format!("Nats-Consumer-Stalled: {}\r\n", String::from_utf8_lossy(subject)));
            }
            status(context.out, entry.account, entry.config.deliver_subject.as_bytes(), "100 Idle Heartbeat", &more);
            let waiting = context.store.consumer(key).map_or(0, |consumer| consumer.info().num_ack_pending);
            lacks_answer = push.flow_control.as_ref().is_some_and(|flow| flow.lacks_answer(waiting));
        }
        timers.insert((push.active_at + push.beat, Timer::PushBeat(key)));
        if lacks_answer {
            entry.ask_for_flow(context.out, context.random);
        }
    }

    /// A receiver says how far it is, in `headers` by which message.
    pub(in crate::jetstream) fn flow_answered(
        &mut self,
        context: &mut Context<'_>,
        key: ConsumerKey,
        subject: &[u8],
        headers: &[u8],
    ) {
        let Some(entry) = self.entries.get_mut(&key) else { return };
        let Some(flow) = entry.push.as_mut().and_then(|push| push.flow_control.as_mut()) else { return };
        if !flow.answered(subject) {
            return;
        }
        context.store.wake_consumer(key);
        let Some((waiting, _)) = &mut flow.unacknowledged else { return };
        // A number that the stream has not given yet is one of an earlier stream of that name.
        let is_given = |seq: &u64| *seq <= context.draft(key.stream).last_seq();
        let Some(last) = header_value(headers, "Nats-Last-Stream").and_then(number).filter(is_given) else { return };
        if let Some(moved) = MovedTo::read(headers) {
            self.ties.note(context, key.stream, Witness::Copier(key.number), moved);
        }
        let Some((reply, info)) = context.store.with_consumer(key, |consumer| {
            // After a reset the receiver may have more than was sent again so far.
            let reply = consumer.ack(context.now.tick(), last.min(consumer.info().delivered.stream_seq));
            (reply, consumer.info())
        }) else {
            return;
        };
        *waiting = info.num_ack_pending;
        // The last messages followed the question. A receiver that has not moved is left to the heartbeat.
        if entry.config.sourcing && matches!(reply, Reply::Done(_)) && info.num_ack_pending > 0 && info.num_pending == 0
        {
            entry.ask_for_flow(context.out, context.random);
        }
    }
}
