//! Each check rejects a small history, and accepts one that differs from it in a single respect.

use super::Promise::*;
use super::*;

/// Writes a history in which each call happens after the one before.
struct Script {
    history: History,
    now: Time,
    client: u32,
}

impl Script {
    fn with(retention: Retention, max_msgs_per_subject: Option<usize>) -> Self {
        Self { history: History::new("S", Config { retention, max_msgs_per_subject, jobs: None }), now: 0, client: 0 }
    }

    fn log() -> Self {
        Self::with(Retention::Limits, None)
    }

    fn bucket(history: usize) -> Self {
        Self::with(Retention::Limits, Some(history))
    }

    /// A request on a connection of its own.
    fn ask(&mut self, request: Request) -> OpId {
        self.client += 1;
        self.pipeline(request)
    }

    /// A request on the connection of the one before.
    fn pipeline(&mut self, request: Request) -> OpId {
        self.now += 1000;
        self.history.begin(self.client, self.now, request)
    }

    fn answer(&mut self, op: OpId, answer: Answer) -> OpId {
        self.now += 1000;
        self.history.finish(op, self.now, answer);
        op
    }

    fn call(&mut self, request: Request, answer: Answer) -> OpId {
        let op = self.ask(request);
        self.answer(op, answer)
    }

    fn done(&mut self, request: Request) {
        self.call(request, Answer::Done);
    }

    fn store(&mut self, publish: Publish, seq: u64) -> (u64, OpId) {
        (seq, self.call(Request::Publish(publish), Answer::Stored(seq)))
    }

    fn put(&mut self, subject: Subject, seq: u64) -> (u64, OpId) {
        self.store(to(subject), seq)
    }

    fn receive(&mut self, request: Request, found: &[(u64, OpId)]) {
        let seen = found.iter().map(|&(seq, publish)| Seen { seq, publish: Ok(publish) });
        self.call(request, Answer::Messages(seen.collect()));
    }

    fn scan(&mut self, found: &[(u64, OpId)]) {
        self.receive(Request::Read(Query::Next(Filter::All, 1)), found);
        if let Some((last, _)) = found.last() {
            self.receive(Request::Read(Query::Next(Filter::All, last + 1)), &[]);
        }
    }

    fn get(&mut self, subject: Subject, found: &[(u64, OpId)]) {
        self.receive(Request::Read(Query::Last(Filter::one(subject))), found);
    }

    /// Sends a batch of two messages, which gets no answer.
    fn batch(&mut self) -> [OpId; 2] {
        let part = |index| Request::Publish(Publish { batch: Some(BatchPart { index, count: 2 }), ..to(0) });
        [self.ask(part(0)), self.pipeline(part(1))]
    }

    fn broken(&self, level: Level) -> Vec<Promise> {
        check(&self.history, level).iter().map(|violation| violation.promise).collect()
    }
}

fn to(subject: Subject) -> Publish {
    Publish { subject, ..Publish::default() }
}

fn rollup(subject: Subject, kind: Rollup) -> Publish {
    Publish { rollup: Some(kind), ..to(subject) }
}

fn update(expected: u64) -> Publish {
    Publish { expected: Some(expected), ..to(0) }
}

fn delete(seq: u64) -> Request {
    Request::Remove { filter: Filter::All, seqs: seq..seq + 1 }
}

const KILL: Request = Request::Restart(Restart::Kill);

/// `write(script, true)` breaks exactly this promise, and `write(script, false)` none. Both hold at both levels, except
/// that the standard level accepts what only the strict one is to reject.
#[track_caller]
fn pin(new: impl Fn() -> Script, promise: Promise, from: Level, write: impl Fn(&mut Script, bool)) {
    for is_faulty in [true, false] {
        let mut script = new();
        write(&mut script, is_faulty);
        for level in [Level::Standard, Level::Strict] {
            let is_rejected = is_faulty && (level == Level::Strict || from == Level::Standard);
            let expected = if is_rejected { vec![promise] } else { Vec::new() };
            assert_eq!(script.broken(level), expected, "{level:?}:\n{}", script.history);
        }
    }
}

// ---- messages

#[test]
fn any_change_of_a_message_is_noticed() {
    let mut s = Script::log();
    let (_, id) = s.store(Publish { padding_bytes: 100, ..to(1) }, 1);
    let (subject, headers, payload) = s.history.message(id);
    let recognise = |subject, headers: &str, payload| s.history.recognise(1, subject, headers.as_bytes(), payload);
    assert_eq!(recognise(&subject, &headers, &payload).publish, Ok(id));
    let mut flipped = payload.clone();
    flipped[70] ^= 1;
    let changed = [
        recognise("S.2", &headers, &payload),
        recognise(&subject, "", &payload),
        recognise(&subject, &headers, &flipped),
        recognise(&subject, &headers, &payload[..99]),
        recognise(&subject, &headers, b"7@S "),
    ];
    assert!(changed.iter().all(|seen| seen.publish.is_err()), "{changed:?}");
    s.call(Request::Read(Query::At(1)), Answer::Messages(changed[..1].to_vec()));
    assert_eq!(s.broken(Level::Standard), [Content]);
}

#[test]
fn a_number_is_given_once() {
    pin(Script::log, Numbering, Level::Standard, |s, faulty| {
        s.put(0, 1);
        s.put(0, if faulty { 1 } else { 2 });
    });
}

#[test]
fn a_message_that_is_sent_again_is_stored_once() {
    pin(Script::log, Numbering, Level::Standard, |s, faulty| {
        let id = s.ask(Request::Publish(Publish { has_id: true, ..to(0) }));
        s.scan(&[(1, id)]);
        s.call(Request::Resend(id), Answer::Stored(if faulty { 2 } else { 1 }));
    });
}

#[test]
fn a_refused_message_is_absent_and_an_unanswered_one_may_be_there() {
    pin(Script::log, Refusal, Level::Standard, |s, faulty| {
        let id = s.ask(Request::Publish(to(0)));
        if faulty {
            s.answer(id, Answer::Refused("no".into()));
        }
        s.scan(&[]);
        s.scan(&[(1, id)]);
    });
}

#[test]
fn only_concurrent_publishes_may_swap() {
    pin(Script::log, Order, Level::Standard, |s, faulty| {
        let first = s.ask(Request::Publish(to(0)));
        if faulty {
            s.answer(first, Answer::Stored(2));
        }
        let second = s.put(0, 1);
        s.scan(&[second, (2, first)]);
    });
}

#[test]
fn publishes_of_one_connection_keep_their_order() {
    pin(Script::log, Order, Level::Standard, |s, faulty| {
        let first = s.ask(Request::Publish(to(0)));
        let second = if faulty { s.pipeline(Request::Publish(to(0))) } else { s.ask(Request::Publish(to(0))) };
        s.scan(&[(1, second), (2, first)]);
    });
}

#[test]
fn a_read_brings_messages_in_order() {
    pin(Script::log, Order, Level::Standard, |s, faulty| {
        let (one, two) = (s.put(0, 1), s.put(0, 2));
        s.receive(Request::Read(Query::Next(Filter::All, 1)), &if faulty { [two, one] } else { [one, two] });
    });
}

#[test]
fn a_batch_is_whole_after_a_kill() {
    pin(Script::log, Batch, Level::Standard, |s, faulty| {
        let [first, _] = s.batch();
        s.done(KILL);
        s.scan(&[(1, first)][..usize::from(faulty)]);
    });
}

#[test]
fn nothing_comes_between_the_parts_of_a_batch() {
    pin(Script::log, Batch, Level::Standard, |s, faulty| {
        let [first, _] = s.batch();
        s.put(1, if faulty { 2 } else { 3 });
        s.receive(Request::Read(Query::At(1)), &[(1, first)]);
    });
}

#[test]
fn half_a_batch_is_never_seen() {
    pin(Script::log, Batch, Level::Strict, |s, faulty| {
        let [first, second] = s.batch();
        s.scan(&[(1, first), (2, second)][..if faulty { 1 } else { 2 }]);
    });
}

// ---- removals

#[test]
fn a_message_goes_only_if_its_deletion_may_have_happened() {
    pin(Script::log, Kept, Level::Standard, |s, faulty| {
        let (_, second) = (s.put(0, 1), s.put(0, 2));
        let deletion = s.ask(delete(1));
        if faulty {
            s.answer(deletion, Answer::Refused("no".into()));
        }
        s.scan(&[second]);
    });
}

#[test]
fn a_message_that_was_read_is_as_safe_as_an_acknowledged_one() {
    pin(Script::log, Kept, Level::Standard, |s, faulty| {
        let id = s.ask(Request::Publish(to(0)));
        s.scan(&[(1, id)][..usize::from(faulty)]);
        s.done(KILL);
        s.receive(Request::Read(Query::At(1)), &[]);
    });
}

#[test]
fn an_unanswered_purge_ends_with_the_server() {
    pin(Script::log, Kept, Level::Standard, |s, faulty| {
        s.ask(Request::Remove { filter: Filter::one(0), seqs: 0..u64::MAX });
        if faulty {
            s.done(KILL);
        }
        s.put(0, 1);
        s.scan(&[]);
    });
}

#[test]
fn a_purge_takes_exactly_its_subject() {
    for (promise, wrong) in [(Kept, 0), (Removed, 2)] {
        pin(Script::log, promise, Level::Standard, |s, faulty| {
            let both = [s.put(0, 1), s.put(1, 2)];
            s.done(Request::Remove { filter: Filter::one(1), seqs: 0..u64::MAX });
            s.scan(&both[..if faulty { wrong } else { 1 }]);
        });
    }
}

#[test]
fn an_acknowledged_rollup_outlasts_a_restart() {
    for (kind, subject) in [(Rollup::Subject, 0), (Rollup::All, 1)] {
        for (level, restart) in [(Level::Standard, Restart::Stop), (Level::Strict, Restart::Kill)] {
            pin(Script::log, Removed, level, |s, faulty| {
                let both = [s.put(0, 1), s.store(rollup(subject, kind), 2)];
                s.done(Request::Restart(restart));
                s.scan(&both[usize::from(!faulty)..]);
            });
        }
    }
}

#[test]
fn a_rollup_that_was_seen_has_removed_what_it_replaces() {
    pin(Script::log, Removed, Level::Strict, |s, faulty| {
        let both = [s.put(0, 1), (2, s.ask(Request::Publish(rollup(0, Rollup::Subject))))];
        s.get(0, &both[1..]);
        s.scan(&both[usize::from(!faulty)..]);
    });
}

#[test]
fn an_unanswered_rollup_may_remove_its_own_subject() {
    pin(Script::log, Kept, Level::Standard, |s, faulty| {
        s.put(0, 1);
        s.ask(Request::Publish(rollup(u32::from(faulty), Rollup::Subject)));
        s.receive(Request::Read(Query::At(1)), &[]);
    });
}

#[test]
fn what_was_seen_to_be_gone_does_not_come_back() {
    for (level, restart) in [(Level::Standard, Restart::Stop), (Level::Strict, Restart::Kill)] {
        pin(Script::log, Removed, level, |s, faulty| {
            let message = [s.put(0, 1)];
            s.ask(delete(1));
            s.scan(&message[usize::from(faulty)..]);
            s.done(Request::Restart(restart));
            s.scan(&message);
        });
    }
}

#[test]
fn limits_keep_exactly_so_many_messages() {
    let limited = || {
        let mut s = Script::log();
        s.done(Request::Limit(2));
        s
    };
    for new in [limited, || Script::bucket(2)] {
        for (promise, wrong) in [(Kept, 2), (Removed, 0)] {
            pin(new, promise, Level::Standard, |s, faulty| {
                let all = [s.put(0, 1), s.put(0, 2), s.put(0, 3)];
                s.scan(&all[if faulty { wrong } else { 1 }..]);
            });
        }
        // A deletion makes room, and an unanswered publish may take it.
        pin(new, Removed, Level::Standard, |s, faulty| {
            let (first, _) = (s.put(0, 1), s.put(0, 2));
            if !faulty {
                s.done(delete(2));
            }
            s.put(0, 3);
            s.receive(Request::Read(Query::At(1)), &[first]);
        });
        pin(new, Kept, Level::Standard, |s, faulty| {
            let (_, second) = (s.put(0, 1), s.put(0, 2));
            if !faulty {
                s.ask(Request::Publish(to(0)));
            }
            s.scan(&[second]);
        });
    }
}

#[test]
fn a_kill_does_not_undo_a_limit() {
    let bucket = || Script::bucket(1);
    pin(bucket, Removed, Level::Strict, |s, faulty| {
        let both = [s.put(0, 1), s.put(0, 2)];
        s.done(KILL);
        s.scan(&both[usize::from(!faulty)..]);
    });
}

#[test]
fn a_limit_that_was_raised_removes_nothing() {
    pin(Script::log, Kept, Level::Standard, |s, faulty| {
        s.done(Request::Limit(1));
        let raise = s.ask(Request::Limit(5));
        if faulty {
            s.answer(raise, Answer::Done);
        }
        let (_, second) = (s.put(0, 1), s.put(0, 2));
        s.scan(&[second]);
    });
}

#[test]
fn the_last_number_does_not_go_back() {
    pin(Script::log, Kept, Level::Standard, |s, faulty| {
        s.put(0, 1);
        s.done(delete(1));
        s.call(Request::Read(Query::Info), Answer::Info { last_seq: u64::from(!faulty), subjects: Vec::new() });
    });
}

// ---- keys

#[test]
fn a_get_finds_a_key_that_is_being_overwritten() {
    pin(
        || Script::bucket(1),
        Latest,
        Level::Standard,
        |s, faulty| {
            let old = [s.put(0, 1)];
            let new = s.ask(Request::Publish(to(0)));
            s.get(0, &old[usize::from(faulty)..]);
            s.answer(new, Answer::Stored(2));
        },
    );
}

#[test]
fn gets_do_not_go_back() {
    let bucket = || Script::bucket(5);
    pin(bucket, Latest, Level::Standard, |s, faulty| {
        let (old, new) = (s.put(0, 1), (2, s.ask(Request::Publish(to(0)))));
        for value in if faulty { [new, old] } else { [old, new] } {
            s.get(0, &[value]);
        }
    });
}

#[test]
fn a_key_is_empty_only_if_its_new_value_may_be_deleted() {
    let bucket = || Script::bucket(1);
    pin(bucket, Latest, Level::Standard, |s, faulty| {
        s.put(0, 1);
        s.ask(Request::Publish(to(0)));
        if !faulty {
            s.ask(delete(2));
        }
        s.get(0, &[]);
    });
}

#[test]
fn a_multi_get_shows_one_moment() {
    pin(Script::log, Latest, Level::Standard, |s, faulty| {
        let old = s.put(0, 1);
        let read = s.ask(Request::Read(Query::Last(Filter::All)));
        let (new, other) = (s.put(0, 2), s.put(1, 3));
        let seen = [if faulty { old } else { new }, other].map(|(seq, id)| Seen { seq, publish: Ok(id) });
        s.answer(read, Answer::Messages(seen.to_vec()));
    });
}

#[test]
fn a_get_brings_the_key_that_was_asked_for() {
    pin(Script::log, Selection, Level::Standard, |s, faulty| {
        let other = [s.put(1, 1)];
        s.get(0, &other[..usize::from(faulty)]);
    });
}

#[test]
fn a_list_has_every_key() {
    let bucket = || Script::bucket(1);
    // Which key is missing, and which one is being overwritten.
    let cases = [(1, None, Level::Standard), (0, Some(1), Level::Standard), (0, Some(0), Level::Strict)];
    for (missing, overwritten, level) in cases.into_iter().chain([(1, Some(0), Level::Strict)]) {
        pin(bucket, Listed, level, |s, faulty| {
            let mut keys = vec![s.put(0, 1), s.put(1, 2)];
            if let Some(key) = overwritten {
                s.ask(Request::Publish(to(key)));
            }
            if faulty {
                keys.remove(missing);
            }
            s.receive(Request::Read(Query::List(Filter::All)), &keys);
        });
    }
    pin(bucket, Listed, Level::Standard, |s, faulty| {
        s.put(0, 1);
        s.ask(Request::Publish(to(0)));
        let subjects = if faulty { Vec::new() } else { vec![0] };
        s.call(Request::Read(Query::Info), Answer::Info { last_seq: 1, subjects });
    });
}

#[test]
fn of_two_updates_of_one_revision_one_fails() {
    let bucket = || Script::bucket(1);
    pin(bucket, CompareAndSet, Level::Standard, |s, faulty| {
        s.store(update(0), 1);
        let (one, other) = (s.ask(Request::Publish(update(1))), s.ask(Request::Publish(update(1))));
        s.answer(other, if faulty { Answer::Stored(3) } else { Answer::Conflict });
        s.answer(one, Answer::Stored(2));
    });
}

#[test]
fn an_update_needs_the_revision_that_it_names() {
    pin(Script::log, CompareAndSet, Level::Standard, |s, faulty| {
        s.put(u32::from(faulty), 1);
        s.store(update(1), 2);
    });
}

#[test]
fn an_update_fails_only_if_it_may_have_a_rival() {
    pin(Script::log, CompareAndSet, Level::Standard, |s, faulty| {
        s.put(0, 1);
        s.ask(Request::Publish(to(u32::from(faulty))));
        s.call(Request::Publish(update(1)), Answer::Conflict);
    });
}

// ---- consumers

#[test]
fn a_confirmed_acknowledgement_is_final() {
    for (level, restart) in [(Level::Standard, Restart::Stop), (Level::Strict, Restart::Kill)] {
        pin(Script::log, FinalAck, level, |s, faulty| {
            s.done(Request::Configure(1, Filter::All));
            let message = [s.put(0, 1)];
            s.receive(Request::Fetch(1), &message);
            let ack = s.ask(Request::Ack(1, 1));
            if faulty {
                s.answer(ack, Answer::Done);
            }
            s.done(Request::Restart(restart));
            s.receive(Request::Fetch(1), &message);
        });
    }
}

#[test]
fn a_finished_job_does_not_go_to_the_next_consumer() {
    for (retention, expected) in [(Retention::WorkQueue, &[FinalAck][..]), (Retention::Limits, &[])] {
        let mut s = Script::with(retention, None);
        let job = [s.put(0, 1)];
        s.done(Request::Configure(1, Filter::All));
        s.done(Request::Ack(1, 1));
        s.done(Request::DeleteConsumer(1));
        s.done(Request::Configure(2, Filter::All));
        s.receive(Request::Fetch(2), &job);
        assert_eq!(s.broken(Level::Standard), expected);
    }
}

#[test]
fn a_consumer_keeps_to_its_filter() {
    pin(Script::log, Selection, Level::Standard, |s, faulty| {
        s.done(Request::Configure(1, Filter::All));
        let narrowing = s.ask(Request::Configure(1, Filter::one(1)));
        if faulty {
            s.answer(narrowing, Answer::Done);
        }
        let message = s.put(0, 1);
        s.receive(Request::Fetch(1), &[message]);
    });
}

#[test]
fn a_consumer_delivers_what_it_has_always_wanted() {
    pin(Script::log, Delivered, Level::Standard, |s, faulty| {
        s.done(Request::Configure(1, Filter::one(u32::from(!faulty))));
        let (_, second) = (s.put(0, 1), s.put(0, 2));
        s.done(Request::Configure(1, Filter::All));
        s.receive(Request::Fetch(1), &[second]);
        s.ask(Request::Ack(1, 2));
        s.done(Request::Drain(1));
    });
}

#[test]
fn a_purge_of_another_subject_ends_no_delivery() {
    for (level, is_purged_later) in [(Level::Strict, true), (Level::Standard, false)] {
        pin(Script::log, Delivered, level, |s, faulty| {
            let purge = Request::Remove { filter: Filter::one(1), seqs: 0..u64::MAX };
            s.done(Request::Configure(1, Filter::All));
            s.done(purge.clone());
            let message = s.put(0, 1);
            s.receive(Request::Fetch(1), &[message]);
            if is_purged_later {
                s.done(purge);
            }
            if !faulty {
                s.ask(Request::Ack(1, 1));
            }
            s.done(Request::Drain(1));
        });
    }
}

#[test]
fn a_job_stays_until_it_is_acknowledged() {
    let queue = || Script::with(Retention::WorkQueue, None);
    pin(queue, Kept, Level::Standard, |s, faulty| {
        let skipped = [s.put(1, 1)];
        s.put(0, 2);
        s.done(Request::Configure(1, Filter::one(0)));
        s.ask(Request::Ack(1, 2));
        s.done(Request::Configure(1, Filter::All));
        s.done(Request::Restart(Restart::Stop));
        s.scan(&skipped[usize::from(faulty)..]);
    });
}

#[test]
fn a_message_stays_while_a_consumer_needs_it() {
    let interest = || Script::with(Retention::Interest, None);
    for release in [Request::Ack(2, 1), Request::DeleteConsumer(2), Request::Configure(2, Filter::one(1))] {
        pin(interest, Kept, Level::Standard, |s, faulty| {
            s.done(Request::Configure(1, Filter::All));
            s.done(Request::Configure(2, Filter::All));
            s.put(0, 1);
            s.done(Request::Ack(1, 1));
            if !faulty {
                s.ask(release.clone());
            }
            s.scan(&[]);
        });
    }
}

#[test]
fn an_interest_stream_keeps_its_messages_across_a_restart() {
    for (level, restart, is_changing) in [
        (Level::Standard, Restart::Stop, false),
        (Level::Standard, Restart::Kill, true),
        (Level::Strict, Restart::Stop, true),
    ] {
        pin(
            || Script::with(Retention::Interest, None),
            Kept,
            level,
            |s, faulty| {
                s.done(Request::Configure(1, Filter::All));
                s.put(0, 1);
                if is_changing {
                    s.ask(Request::DeleteConsumer(2));
                }
                s.done(Request::Restart(restart));
                if !faulty {
                    s.done(Request::Ack(1, 1));
                }
                s.scan(&[]);
            },
        );
    }
}

#[test]
fn a_stop_may_empty_an_interest_stream_while_a_consumer_changes() {
    for change in [Request::DeleteConsumer(2), Request::Configure(2, Filter::one(1))] {
        for is_over in [false, true] {
            let mut s = Script::with(Retention::Interest, None);
            s.done(Request::Configure(1, Filter::All));
            s.done(Request::Configure(2, Filter::All));
            s.put(0, 1);
            let change = s.ask(change.clone());
            if is_over {
                s.answer(change, Answer::Done);
            }
            s.done(Request::Restart(Restart::Stop));
            s.scan(&[]);
            assert_eq!(s.broken(Level::Standard), if is_over { vec![Kept] } else { Vec::new() });
        }
    }
}

#[test]
fn a_violation_shows_the_operations_that_contradict_each_other() {
    let mut s = Script::bucket(1);
    s.put(1, 1);
    s.put(0, 2);
    s.done(KILL);
    s.get(0, &[]);
    s.get(0, &[]);
    let expected = "\
broken promise: a get finds the latest value (2 times)
  #3 has neither seq 2 of subject 0 nor a later one
  #1        0.000003 .. 0.000004    client 2    publish to subject 0 -> seq 2
  #2        0.000005 .. 0.000006    server      kill and start -> done
  #3        0.000007 .. 0.000008    client 4    get the last of subject 0 -> nothing";
    assert_eq!(check(&s.history, Level::Standard)[0].to_string(), expected);
}

#[test]
fn a_copy_has_each_acknowledged_message_once_and_in_order() {
    let broken = |copied: &[usize]| {
        let mut script = Script::with(Retention::WorkQueue, None);
        let messages = [script.put(0, 1), script.put(1, 2), (3, script.ask(Request::Publish(to(0))))];
        let found: Vec<_> = copied.iter().map(|index| messages[*index]).collect();
        script.receive(Request::ReadCopy(CopyKind::Source), &found);
        script.broken(Level::Standard)
    };
    assert_eq!([broken(&[0, 1]), broken(&[0, 1, 2])], [[]; 2]);
    for copied in [&[0][..], &[1], &[1, 0], &[0, 1, 1], &[0, 1, 0, 1]] {
        assert_eq!(broken(copied), [Copied], "{copied:?}");
    }
}

// ---- order per key, and dead letters

const ACK_WAIT: Time = 1_000_000;

type Job = (u64, OpId);

impl Script {
    /// A job is exhausted after two deliveries.
    fn jobs_by(order: OrderBy) -> Self {
        let mut s = Self::with(Retention::WorkQueue, None);
        s.history.config.jobs = Some(Jobs { order, max_deliver: 2, ack_wait: ACK_WAIT });
        s.done(Request::Configure(0, Filter::All));
        s.done(Request::OpenTarget);
        s
    }

    fn jobs() -> Self {
        Self::jobs_by(OrderBy::Subject)
    }

    /// Takes a job and says something to it, which gets no answer.
    fn work(&mut self, job: Job, word: fn(ConsumerId, u64) -> Request) {
        self.receive(Request::Fetch(0), &[job]);
        self.ask(word(0, job.0));
    }

    fn dead_letters(&mut self, found: &[(Job, Cause, u64)]) {
        let letter = |&((seq, publish), cause, deliveries)| DeadLetter {
            original: Seen { seq, publish: Ok(publish) },
            cause: Ok((cause, deliveries)),
        };
        self.call(Request::ReadDeadLetters, Answer::DeadLetters(found.iter().map(letter).collect()));
    }
}

#[test]
fn a_job_waits_only_for_those_of_its_key() {
    pin(Script::jobs, OneAtATime, Level::Standard, |s, is_faulty| {
        let jobs = [s.put(0, 1), s.put(u32::from(!is_faulty), 2)];
        s.receive(Request::Fetch(0), &jobs);
    });
    pin(
        || Script::jobs_by(OrderBy::Header),
        OneAtATime,
        Level::Standard,
        |s, is_faulty| {
            s.put(0, 1);
            let second = s.store(Publish { key: (!is_faulty).then_some(0), ..to(1) }, 2);
            s.receive(Request::Fetch(0), &[second]);
        },
    );
}

#[test]
fn an_acknowledgement_frees_the_key_when_it_is_sent() {
    pin(Script::jobs, OneAtATime, Level::Standard, |s, is_faulty| {
        let (first, second) = (s.put(0, 1), s.put(0, 2));
        s.work(first, if is_faulty { Request::Nak } else { Request::Ack });
        s.receive(Request::Fetch(0), &[second]);
    });
}

#[test]
fn each_delivery_of_an_exhausted_job_has_had_a_nak_or_a_timeout() {
    for naks in 0..=2 {
        pin(Script::jobs, OneAtATime, Level::Standard, |s, is_faulty| {
            let (first, second) = (s.put(0, 1), s.put(0, 2));
            let (naks, timeouts) = if is_faulty { (naks.min(1), 1 - naks.min(1)) } else { (naks, 2 - naks) };
            (0..naks).for_each(|_| s.work(first, Request::Nak));
            s.now += timeouts * ACK_WAIT;
            s.receive(Request::Fetch(0), &[second]);
        });
    }
}

#[test]
fn a_failed_job_holds_its_key_until_the_target_has_it() {
    pin(Script::jobs, OneAtATime, Level::Standard, |s, is_faulty| {
        let (first, second) = (s.put(0, 1), s.put(0, 2));
        s.work(first, Request::Term);
        s.receive(Request::Fetch(0), &[second]);
        s.dead_letters(&[(first, Cause::Term, 1)][usize::from(is_faulty)..]);
    });
    pin(Script::jobs, OneAtATime, Level::Standard, |s, is_faulty| {
        let (first, second) = (s.put(0, 1), s.put(0, 2));
        if !is_faulty {
            // Without an answer, it may take effect after the closing.
            s.ask(Request::OpenTarget);
        }
        s.done(Request::CloseTarget);
        s.work(first, Request::Term);
        s.receive(Request::Fetch(0), &[second]);
        s.done(Request::OpenTarget);
        s.dead_letters(&[(first, Cause::Term, 1)]);
    });
}

#[test]
fn a_job_may_arrive_after_its_successor_but_is_not_handed_out_then() {
    pin(Script::jobs, KeyOrder, Level::Standard, |s, is_faulty| {
        let (first, second) = (s.put(0, 1), s.put(0, 2));
        let slow = s.ask(Request::Fetch(0));
        s.work(first, Request::Ack);
        s.work(second, Request::Ack);
        let fetch = if is_faulty { s.ask(Request::Fetch(0)) } else { slow };
        s.answer(fetch, Answer::Messages(vec![Seen { seq: 1, publish: Ok(first.1) }]));
    });
}

#[test]
fn the_dead_letters_of_a_key_are_in_order() {
    pin(Script::jobs, KeyOrder, Level::Standard, |s, is_faulty| {
        let jobs = [s.put(0, 1), s.put(u32::from(!is_faulty), 2)];
        jobs.iter().for_each(|job| s.work(*job, Request::Term));
        s.dead_letters(&[(jobs[1], Cause::Term, 1), (jobs[0], Cause::Term, 1)]);
    });
}

#[test]
fn a_job_ends_acknowledged_or_as_a_dead_letter() {
    pin(Script::jobs, Settled, Level::Standard, |s, is_faulty| {
        let job = s.put(0, 1);
        s.ask(Request::Publish(to(0)));
        s.work(job, if is_faulty { Request::Term } else { Request::Ack });
        s.done(Request::Drain(0));
        s.dead_letters(&[]);
    });
    pin(Script::jobs, Settled, Level::Standard, |s, is_faulty| {
        let letters = [(s.put(0, 1), Cause::MaxDeliver, 2)];
        s.now += 2 * ACK_WAIT;
        s.done(Request::Drain(0));
        s.dead_letters(&letters);
        s.dead_letters(&letters[usize::from(is_faulty)..]);
    });
}

#[test]
fn only_failed_jobs_are_dead_letters() {
    pin(Script::jobs, Failed, Level::Standard, |s, is_faulty| {
        let job = s.put(0, 1);
        s.work(job, if is_faulty { Request::Nak } else { Request::Term });
        s.dead_letters(&[(job, Cause::Term, 1)]);
    });
    pin(Script::jobs, Failed, Level::Standard, |s, is_faulty| {
        let job = s.put(0, 1);
        s.now += 2 * ACK_WAIT;
        s.dead_letters(&[(job, Cause::MaxDeliver, if is_faulty { 1 } else { 2 })]);
    });
    pin(Script::jobs, Failed, Level::Standard, |s, is_faulty| {
        let job = s.put(0, 1);
        s.receive(Request::Fetch(0), &[job]);
        s.now += if is_faulty { 0 } else { 2 * ACK_WAIT };
        s.done(Request::Ack(0, 1));
        s.now += 2 * ACK_WAIT;
        s.dead_letters(&[(job, Cause::MaxDeliver, 2)]);
    });
}

#[test]
fn a_job_has_one_dead_letter() {
    pin(Script::jobs, Origin, Level::Standard, |s, is_faulty| {
        let job = s.put(0, 1);
        s.work(job, Request::Term);
        s.dead_letters(&[(job, Cause::Term, 1); 2][usize::from(!is_faulty)..]);
    });
}

#[test]
fn any_change_of_a_dead_letter_is_noticed() {
    let broken = |(from, into): (&str, &str)| {
        let mut s = Script::jobs();
        let job = s.store(Publish { has_id: true, ..to(0) }, 1);
        s.work(job, Request::Term);
        let fields = "Stream: S,Consumer: c,Subject: S.0,Sequence: 1,Time: 2027,Deliveries: 1,Reason: term,Hops: 1";
        let fields = fields.split(',').chain(["Detail: it cannot be done"]);
        let headers = String::from_iter(fields.map(|field| format!("Leat-Dead-Letter-{field}\r\n")));
        let encode = |text: &str| data_encoding::BASE64.encode(text.replace(from, into).as_bytes());
        let headers = encode(&format!("NATS/1.0\r\n{headers}Leat-Original-Nats-Msg-Id: 2\r\n\r\n"));
        let answer = serde_json::json!({"message": {"subject": "S.0", "hdrs": headers, "data": encode("2@S ")}});
        let letter = s.history.recognise_dead_letter("c", &answer).expect("it has a message");
        s.call(Request::ReadDeadLetters, Answer::DeadLetters(vec![letter]));
        s.broken(Level::Standard)
    };
    assert_eq!(broken(("", "")), []);
    assert_eq!(broken(("2@S", "2@T")), [Content]);
    assert_eq!(broken(("Sequence: 1", "Sequence: 2")), [Numbering]);
    for field in ["Stream", "Consumer", "Subject", "Deliveries", "Reason", "Hops", "Detail", "Id"] {
        assert_eq!(broken((&format!("{field}: "), &format!("{field}: x"))), [Origin], "{field}");
    }
    assert_eq!(broken(("Time", "Date")), [Origin]);
}

#[test]
fn a_drained_queue_is_empty() {
    pin(Script::jobs, Emptied, Level::Standard, |s, is_faulty| {
        let (job, late) = (s.put(0, 1), s.ask(Request::Publish(to(0))));
        s.work(job, Request::Ack);
        s.done(Request::Drain(0));
        s.scan(&[job, (2, late)][usize::from(!is_faulty)..]);
    });
}
