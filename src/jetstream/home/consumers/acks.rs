//! Acknowledgements of all kinds.

use super::pull::Asked;
use super::{ConsumerEntry, ConsumerHandler, Consumers};
use crate::auth::AccountNo;
use crate::base::clock::Time;
use crate::config::values::duration;
use crate::jetstream::advisories::ConsumerEvent;
use crate::jetstream::api::config::consumer::AckPolicy;
use crate::jetstream::api::subjects::{AckNumbers, AckSubject};
use crate::jetstream::home::Context;
use crate::jetstream::home::table::Streams;
use crate::jetstream::relay::Passed;
use crate::shard::service::Source;
use crate::storage::consumer::{Consumer, Reply};
use crate::storage::store::ConsumerKey;
use crate::wire::dead_letters;

/// What a client says of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict<'a> {
    Ack,
    /// Again, after so many nanoseconds.
    Nak(i64),
    Progress,
    /// Not again, and why.
    Term(&'a [u8]),
    /// Acknowledged; and a pull request.
    Next(&'a [u8]),
    /// Something else: it changes nothing.
    Unknown,
}

impl<'a> Verdict<'a> {
    fn read(payload: &'a [u8]) -> Self {
        let after = |word: &[u8]| payload.strip_prefix(word).map(<[u8]>::trim_ascii);
        match payload {
            b"" | b"+ACK" | b"+OK" => Self::Ack,
            b"+WPI" => Self::Progress,
            _ => after(b"-NAK")
                .map(|rest| Self::Nak(delay(rest)))
                .or_else(|| after(b"+TERM").map(Self::Term))
                .or_else(|| after(b"+NXT").map(Self::Next))
                .unwrap_or(Self::Unknown),
        }
    }
}

/// How long a message is to rest: JSON, or a duration; at once if it is neither.
fn delay(text: &[u8]) -> i64 {
    #[derive(serde::Deserialize)]
    struct Delay {
        delay: i64,
    }
    if let Ok(Delay { delay }) = serde_json::from_slice(text) {
        return delay.max(0);
    }
    let text = std::str::from_utf8(text).ok().filter(|text| !text.is_empty());
    let time = text.and_then(|text| duration::parse(text).ok());
    time.and_then(|time| i64::try_from(time.as_nanos()).ok()).unwrap_or(0)
}

impl Consumers {
    /// Whether a consumer has any use for acknowledgements.
    pub(in crate::jetstream) fn takes_acks(&self, key: ConsumerKey) -> bool {
        self.entries.get(&key).is_some_and(|entry| entry.config.ack_policy != AckPolicy::None)
    }

    /// When the stream of a consumer began to number its messages anew, if the consumer is from before that.
    pub(in crate::jetstream) fn renumbered_at(&self, streams: &Streams, key: ConsumerKey) -> Option<Time> {
        let began = streams.get(key.stream)?.recorded.began?;
        (self.entries.get(&key)?.created < began).then_some(began)
    }

    /// Whether an acknowledgement is of a message that has had its number before that. Its time alone does not tell:
    /// the clock of a later leader may be a little behind.
    fn is_of_former_message(
        &self,
        context: &mut Context<'_>,
        streams: &Streams,
        key: ConsumerKey,
        seq: u64,
        numbers: &[u8],
    ) -> bool {
        let time = self
            .renumbered_at(streams, key)
            .and_then(|at| AckSubject::time_behind_consumer(numbers).filter(|it| *it < at));
        time.is_some_and(|time| {
            let mut stored = None;
            _ = context.store.get(key.stream, seq, |message| stored = Some(message.time));
            stored != Some(time)
        })
    }
}

impl ConsumerHandler<'_> {
    /// Takes an acknowledgement.
    pub(in crate::jetstream) fn acknowledged(
        &mut self,
        context: &mut Context<'_>,
        key: ConsumerKey,
        source: Source,
        ack: &AckSubject<'_>,
        passed: Passed<'_>,
    ) {
        let Passed { reply, payload, .. } = passed;
        // Where flow control acknowledges, nothing else does.
        let by_flow = |entry: &ConsumerEntry| entry.config.ack_policy == AckPolicy::FlowControl;
        let Some(entry) = self.consumers.entries.get(&key).filter(|entry| !by_flow(entry)) else { return };
        let account = entry.account;
        let now = context.now.tick();
        let verdict = Verdict::read(payload);
        let seq = ack.seq;
        let is_former =
            self.consumers.is_of_former_message(context, self.streams, key, seq, &passed.subject[ack.head_bytes..]);
        let act = |consumer: &mut Consumer| match verdict {
            _ if is_former => Reply::Known,
            Verdict::Ack | Verdict::Next(_) => consumer.ack(now, seq),
            Verdict::Nak(delay) => consumer.nak(context.now, seq, delay),
            // A worker's timer may fire just after its NAK, and must not undo that.
            Verdict::Progress if consumer.is_refused(seq) => {
                consumer.note_activity(now);
                Reply::Known
            }
            Verdict::Progress => consumer.progress(now, seq),
            Verdict::Term(_) => consumer.terminate(now, seq),
            Verdict::Unknown => Reply::Known,
        };
        let is_measured = matches!(verdict, Verdict::Ack | Verdict::Next(_)) && entry.measures_next(context.random);
        let consumer = context.store.consumer(key).filter(|_| is_measured);
        let open_for = consumer.and_then(|consumer| consumer.open_for(now, seq));
        let outcome = context.store.with_consumer(key, act).unwrap_or(Reply::Ignored);
        if let Reply::Done(touched) = outcome {
            // The consumer keeps only the number of the first delivery.
            let consumer_seq = AckNumbers::parse(passed.subject, ack).map_or(touched.consumer_seq, |it| it.delivery);
            let (stream_seq, deliveries) = (seq, touched.deliveries);
            let mut post =
                |event: ConsumerEvent<'_>| entry.advisory(context.now, context.server, event).post(context.out);
            match (verdict, open_for) {
                (Verdict::Term(reason), _) => {
                    let reason = &String::from_utf8_lossy(reason);
                    post(ConsumerEvent::Terminated { consumer_seq, stream_seq, deliveries, reason });
                }
                (Verdict::Nak(_), _) => post(ConsumerEvent::Refused { consumer_seq, stream_seq, deliveries }),
                (_, Some(ack_time)) => {
                    post(ConsumerEvent::Acknowledged { consumer_seq, stream_seq, ack_time, deliveries })
                }
                _ => {}
            }
        }
        if let (Verdict::Term(said), Reply::Done(_)) = (verdict, outcome)
            && context.store.consumer(key).is_some_and(|consumer| consumer.dead_letters().contains(seq))
        {
            let details = &mut self.consumers.queues.movers.details;
            match dead_letters::detail(said) {
                Some(detail) => details.insert(context, key, seq, detail.as_bytes()),
                None => details.remove(context, key, seq),
            }
            self.consumers.queues.failed(key, seq);
        }
        let is_removed = || context.store.stream(key.stream).is_some_and(|it| seq <= it.last_seq() && !it.is_live(seq));
        match verdict {
            Verdict::Next(payload) => {
                let [stream, consumer] = [ack.stream, ack.consumer].map(String::from_utf8_lossy);
                let passed = Passed { account, subject: b"", payload, ..passed };
                self.pull(context, Asked::new(source, passed, &stream, &consumer));
            }
            _ if reply.is_empty() => {}
            // Such a message may still come, so that a confirmation would promise too much.
            Verdict::Ack | Verdict::Term(_) if outcome == Reply::Ignored && !is_removed() => {}
            _ => self.confirm(context, account, key, reply),
        }
    }

    /// Tells a client that its acknowledgement counts, for good. Where it says nothing new, what it repeats may not be
    /// flushed yet.
    fn confirm(&mut self, context: &mut Context<'_>, account: AccountNo, key: ConsumerKey, reply: &[u8]) {
        // No answer while the disk has no room for the record: the client asks again.
        if let Some(pending) = context.store.sync_consumer(context.now, key) {
            self.agenda.answers.push(context, key.stream, pending, account, reply, b"");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdicts() {
        let cases: &[(&[u8], Verdict<'_>)] = &[
            (b"", Verdict::Ack),
            (b"+ACK", Verdict::Ack),
            (b"-NAK", Verdict::Nak(0)),
            (b"-NAK {\"delay\": 5000}", Verdict::Nak(5000)),
            (b"-NAK 2s", Verdict::Nak(2_000_000_000)),
            (b"-NAK soon", Verdict::Nak(0)),
            (b"+WPI", Verdict::Progress),
            (b"+TERM", Verdict::Term(b"")),
            (b"+TERM no use", Verdict::Term(b"no use")),
            (b"+NXT 5", Verdict::Next(b"5")),
            (b"hello", Verdict::Unknown),
        ];
        for (payload, expected) in cases {
            assert_eq!(Verdict::read(payload), *expected, "{}", payload.escape_ascii());
        }
    }
}
