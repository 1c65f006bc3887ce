//! The log of the tests, and everything that can happen.

mod checks;
mod disk;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use proptest::prelude::*;
use proptest::sample::Index;

use super::*;
use crate::storage::log::index::Sizes as RecordSizes;
use crate::storage::log::{Detail, Message};

pub(super) const MS: i64 = 1_000_000;
/// As in `expiry.rs`.
const STEP_BITS: u32 = 22;
const SEGMENT_BYTES: u32 = 6 * 4096;
const GRAIN: Grain = Grain { head: 4, head_small: 2, kept_per_subject: 3, entry_log_bytes: 3 * 4096 };
const SUBJECTS: [&str; 6] = ["a", "b", "a.b", "a.c", "b.c.d", "a.b.c"];
const FILTERS: [&str; 8] = [">", "a", "a.*", "*.c.>", "a.>", "x", "*", "a.b"];

#[derive(Clone, Debug)]
pub(super) enum Op {
    Publish {
        subject: usize,
        payload: usize,
        headers: usize,
        id: Option<u8>,
        check: u8,
        expires: u8,
        rollup: u8,
        unwanted: bool,
    },
    Batch {
        subjects: Vec<usize>,
        id: Option<u8>,
    },
    /// Subject, bytes of payload and id of each.
    Run(Vec<(usize, usize, Option<u8>)>),
    Remove {
        nth: usize,
    },
    Acknowledge {
        nth: usize,
    },
    Purge {
        filter: Option<usize>,
        below: Option<u64>,
        keep: u64,
    },
    Wait {
        ms: u64,
    },
    Close,
    Flush,
    Checkpoint,
    Clean {
        nth: usize,
        cut: usize,
    },
    Crash {
        keep: usize,
        older: bool,
    },
    /// What is not committed is dropped, as an election does.
    Abandon,
    Update {
        max_messages: Option<u64>,
        max_per_subject: Option<u64>,
    },
    Full(bool),
}

pub(super) fn ops(count: Range<usize>) -> impl Strategy<Value = Vec<Op>> {
    let publish = (0..6_usize, 0..120_usize, prop_oneof![4 => Just(0_usize), 1 => 10..40_usize]).prop_flat_map(
        |(subject, payload, headers)| {
            (prop_oneof![3 => Just(None), 1 => (0..20_u8).prop_map(Some)], 0..12_u8, 0..12_u8, 0..24_u8, 0..12_u8)
                .prop_map(move |(id, check, expires, rollup, unwanted)| Op::Publish {
                    subject,
                    payload,
                    headers,
                    id,
                    check,
                    expires,
                    rollup,
                    unwanted: unwanted == 0,
                })
        },
    );
    let nth = || any::<Index>().prop_map(|index| index.index(1 << 20));
    let op = prop_oneof![
        30 => publish,
        2 => (prop::collection::vec(0..6_usize, 1..5), prop::option::of(0..20_u8))
            .prop_map(|(subjects, id)| Op::Batch { subjects, id }),
        5 => prop::collection::vec((0..6_usize, 0..155_usize, prop::option::of(0..100_u8)), 2..9).prop_map(Op::Run),
        4 => nth().prop_map(|nth| Op::Remove { nth }),
        3 => nth().prop_map(|nth| Op::Acknowledge { nth }),
        2 => (prop::option::of(0..8_usize), prop::option::of(0..60_u64), prop_oneof![2 => Just(0), 1 => 0..5_u64])
            .prop_map(|(filter, below, keep)| Op::Purge { filter, below, keep }),
        4 => (1..1500_u64).prop_map(|ms| Op::Wait { ms }),
        6 => Just(Op::Close),
        8 => Just(Op::Flush),
        2 => Just(Op::Checkpoint),
        4 => (nth(), 1..4_usize).prop_map(|(nth, cut)| Op::Clean { nth, cut }),
        2 => (0..4_usize, any::<bool>()).prop_map(|(keep, older)| Op::Crash { keep, older }),
        1 => (prop::option::of(2..20_u64), prop::option::of(1..8_u64))
            .prop_map(|(max_messages, max_per_subject)| Op::Update { max_messages, max_per_subject }),
        2 => Just(Op::Abandon),
        1 => any::<bool>().prop_map(Op::Full),
    ];
    prop::collection::vec(op, count)
}

#[derive(Clone, Debug)]
struct Record {
    seq: u64,
    stored: Stored,
}

type Stored = super::model::Stored;

impl Record {
    fn bytes(&self) -> u32 {
        (self.stored.subject.len() + self.stored.headers + self.stored.payload + 9) as u32
    }
}

#[derive(Clone, Debug)]
struct Run {
    first_live: u64,
    records: Vec<Record>,
    moved_from: Option<Position>,
}

/// A batch: its messages, the runs that cleaning has moved, its control records.
#[derive(Clone, Debug, Default)]
struct Batch {
    messages: Vec<Record>,
    first_live: u64,
    moved: Vec<Run>,
    removals: Vec<Vec<u8>>,
    configs: Vec<Config>,
    /// And the first batch that was not flushed when it was taken: replay begins there.
    snapshot: Option<(Vec<u8>, u64)>,
}

impl Batch {
    fn is_empty(&self) -> bool {
        self.messages.is_empty()
            && self.moved.is_empty()
            && self.removals.is_empty()
            && self.configs.is_empty()
            && self.snapshot.is_none()
    }
}

#[derive(Clone, Debug)]
struct Written {
    no: u64,
    position: Position,
    batch: Batch,
    /// The model when it was closed.
    model: Model,
    /// It ends a turn: what limits demanded is recorded too.
    ends_turn: bool,
}

/// The open batch, and what the stream tells.
#[derive(Default)]
struct Log {
    open: Batch,
    open_no: u64,
    is_full: bool,
    is_memory: bool,
    is_replaying: bool,
    /// Messages of a stream in memory.
    memory: BTreeMap<u64, Record>,
    /// Bytes of messages in each segment, and those of them that are dead.
    segments: BTreeMap<SegmentNo, (u64, u64)>,
    removed: BTreeSet<u64>,
    marked: Vec<Marked>,
}

impl Recorder for Log {
    fn reserve(&mut self, _: &[Message<'_>]) -> Result<(), Full> {
        if self.is_full { Err(Full) } else { Ok(()) }
    }

    fn record(&mut self, entry: &Entry<'_>, record_bytes: &mut RecordBytes) -> Pending {
        for m in entry.messages {
            let (headers, payload) = (m.headers.len(), m.payload.len());
            let stored =
                Stored { time: m.time, subject: m.subject.to_vec(), headers, payload, expires: m.expires, id: m.id };
            let record = Record { seq: m.seq, stored };
            record_bytes.push(record.bytes());
            if self.is_memory {
                self.memory.insert(m.seq, record);
            } else {
                self.open.messages.push(record);
                self.open.first_live = entry.first_live;
            }
        }
        let mut changes = Vec::new();
        entry.changes.encode(&mut changes);
        if self.is_memory || changes.is_empty() && entry.messages.is_empty() {
            return Pending::NONE;
        }
        self.open.removals.extend(Some(changes).filter(|changes| !changes.is_empty()));
        Pending::nth(self.open_no)
    }

    fn marked(&mut self, marked: Marked) {
        self.marked.push(marked);
    }
}

impl Observer for Log {
    fn dead(&mut self, segment: SegmentNo, bytes: u64) {
        if self.is_replaying {
            return;
        }
        let (live, dead) = self.segments.get_mut(&segment).expect("a segment in use");
        *dead += bytes;
        assert!(dead <= live, "{dead} of {live} bytes of {segment:?} are dead");
    }

    fn removed(&mut self, seqs: RangeInclusive<u64>) {
        self.removed.extend(seqs);
    }

    fn gone(&mut self, seqs: RangeInclusive<u64>) {
        self.memory.retain(|seq, _| !seqs.contains(seq));
    }
}

pub(super) struct World {
    pub(super) stream: Stream,
    pub(super) draft: Draft,
    /// A second copy, which gets nothing but the records of flushed batches.
    follower: Stream,
    /// What is decided.
    model: Model,
    /// What is committed, unless the last flush came in the middle of a settle.
    committed: Option<Model>,
    /// The configuration it was created with.
    first: Config,
    log: Log,
    in_flight: Vec<Written>,
    disk: Vec<Written>,
    flushed: u64,
    position: Position,
    pub(super) now: Time,
    pub(super) marked: Vec<Marked>,
    pub(super) unreadable: Option<RangeInclusive<u64>>,
    steps: u32,
    was_updated: bool,
    /// Batches of complete checkpoints, the latest last, and the first batch that each needs.
    checkpoints: Vec<(u64, u64)>,
}

impl World {
    pub(super) fn new(config: Config) -> Self {
        let empty = || Stream { grain: &GRAIN, ..Stream::new(config.clone(), StreamId::new(1).unwrap()) };
        let is_memory = config.is_memory();
        Self {
            stream: empty(),
            draft: Draft::new(&empty()),
            follower: empty(),
            committed: Some(Model::new(config.clone())),
            model: Model::new(config.clone()),
            first: config,
            log: Log { open_no: 1, is_memory, ..Log::default() },
            in_flight: Vec::new(),
            disk: Vec::new(),
            flushed: 0,
            position: Position::new(SegmentNo(1), 4096),
            now: 1_700_000_000_000 * MS,
            marked: Vec::new(),
            unreadable: None,
            steps: 0,
            was_updated: false,
            checkpoints: Vec::new(),
        }
    }

    pub(super) fn run(&mut self, op: &Op) {
        match op {
            Op::Publish { .. } => self.run_publish(op),
            Op::Batch { subjects, id } => self.run_batch(subjects, *id),
            Op::Run(messages) => self.admit_run(messages),
            Op::Remove { nth } => {
                let Some(seq) = self.nth(*nth) else { return };
                self.decide(|decider, log| decider.remove(seq, log)).unwrap();
                self.model.messages.remove(&seq);
            }
            Op::Acknowledge { nth } => {
                let seq = self.nth(*nth).filter(|seq| self.stream.is_live(*seq));
                let Some(seq) = seq.filter(|_| self.model.config.retention != Retention::Limits) else { return };
                self.decide(|decider, log| decider.consumed([seq], log));
                self.model.messages.remove(&seq);
            }
            Op::Purge { filter, below, keep } => {
                self.run_purge(filter.map(|nth| FILTERS[nth].as_bytes()), *below, *keep)
            }
            Op::Wait { ms } => self.now += *ms as i64 * MS,
            Op::Close => self.close_batch(),
            Op::Flush => self.flush(),
            Op::Checkpoint => self.checkpoint(),
            Op::Clean { nth, cut } => self.clean(*nth, *cut),
            Op::Crash { keep, older } => self.crash(*keep, *older),
            Op::Abandon => self.abandon(),
            Op::Update { max_messages, max_per_subject } => {
                // What is due goes first: it may be what a limit would have taken.
                self.settle();
                let config = Config {
                    max_messages: *max_messages,
                    max_per_subject: *max_per_subject,
                    discard_new_per_subject: self.model.config.discard_new_per_subject && max_per_subject.is_some(),
                    ..self.model.config.clone()
                };
                self.model.config.validate_update(&config).unwrap();
                let after = if config.is_memory() { Pending::NONE } else { Pending::nth(self.log.open_no) };
                self.decide(|decider, _| decider.configure(config.clone(), after));
                self.log.open.configs.push(config.clone());
                self.model.update(config);
                self.was_updated = true;
            }
            Op::Full(is_full) => self.log.is_full = *is_full,
        }
        self.steps += 1;
        if self.steps.is_multiple_of(8) || matches!(op, Op::Update { .. }) {
            return self.check();
        }
        // Accounts may lag behind; what lives does not.
        if !self.is_lazy() {
            self.check_state();
        }
        for seq in self.model.first().min(self.draft.first_seq())..=self.model.last + 1 {
            let is_live = self.draft.on(&self.stream).is_live(seq);
            assert_eq!(is_live, self.model.messages.contains_key(&seq), "{seq} after {op:?}");
        }
        self.check_committed();
    }

    /// Makes a decision, and commits what waits for nothing.
    fn decide<T>(&mut self, decide: impl FnOnce(&mut Decider<'_>, &mut Log) -> T) -> T {
        let outcome = decide(&mut self.draft.on(&self.stream), &mut self.log);
        self.draft.commit(&mut self.stream, None, &mut self.log);
        outcome
    }

    /// Whether the stream may be left unsettled for a while: whatever it does later is the same as if done at once.
    fn is_lazy(&self) -> bool {
        let config = &self.model.config;
        config.max_bytes.is_none() && self.is_lazy_by_subject()
    }

    /// Whether the oldest message of a full subject is known without a read.
    fn is_lazy_by_subject(&self) -> bool {
        !self.was_updated && self.model.config.max_per_subject.is_none_or(|max| max <= GRAIN.kept_per_subject)
    }

    /// What the store does for a decision that cannot be made yet.
    fn catch_up(&mut self) {
        self.settle();
        self.flush_all();
        self.settle();
    }

    fn nth(&self, nth: usize) -> Option<u64> {
        let count = self.model.messages.len();
        self.model.messages.keys().nth(nth % count.max(1)).copied()
    }

    fn run_publish(&mut self, op: &Op) {
        let Op::Publish { subject, payload, headers, id, check, expires, rollup, unwanted } = op else { return };
        let near = |number: u64| if *check % 2 == 0 { number } else { number + 1 };
        let filter = FILTERS[(*check as usize + payload) % FILTERS.len()].as_bytes();
        let last_of = self.model.matching(filter).next_back().unwrap_or(0);
        let checks = Checks {
            last_seq: matches!(check, 1 | 2).then(|| near(self.model.last)),
            last_subject_seq: matches!(check, 3..=6).then_some(SubjectSeq { filter, seq: near(last_of) }),
            last_id: (*check == 7).then_some(self.model.last_id).flatten(),
            is_replicated: false,
        };
        let (payload, headers) = (vec![0; *payload], vec![0; *headers]);
        let message = Inbound {
            subject: SUBJECTS[*subject].as_bytes(),
            headers: &headers,
            payload: &payload,
            id: id.map(u128::from),
            checks,
            expires: match expires {
                0 => Some(NEVER),
                1 | 2 => Some(self.now + i64::from(*check) * 300 * MS),
                _ => None,
            },
            rollup: match rollup {
                0 => Rollup::Stream,
                1 | 2 => Rollup::Subject,
                _ => Rollup::Nothing,
            },
            unwanted: *unwanted,
            ..Inbound::default()
        };
        let _ = self.admit(&message);
    }

    pub(super) fn publish(&mut self, subject: &str) {
        self.admit(&Inbound { subject: subject.as_bytes(), ..Inbound::default() }).unwrap();
        self.check();
    }

    /// Admits a message, in the stream and in the model, and compares the answers.
    pub(super) fn admit(&mut self, message: &Inbound<'_>) -> Result<Admitted, Refused> {
        if !self.is_lazy() {
            self.settle();
        }
        let now = Clock::at(self.now);
        let answer = loop {
            match self.decide(|decider, log| decider.admit(&now, message, log)) {
                Err(Refused { why: RefusalReason::Unsettled, .. }) => self.catch_up(),
                Err(Refused { why: RefusalReason::Full, after }) => {
                    return Err(Refused { why: RefusalReason::Full, after });
                }
                answer => break answer,
            }
        };
        if answer.is_err_and(|refused| refused.why == RefusalReason::MaxBytes) && !self.is_lazy_by_subject() {
            // See `Config::max_per_subject`: the room of the one that would give way is not known.
            return answer;
        }
        let is_known = answer.is_ok_and(|admitted| admitted.duplicate);
        let expected = self.model.admit(self.now, message, is_known);
        assert_eq!(answer.map(|admitted| (admitted.seq, admitted.duplicate)).map_err(|refused| refused.why), expected);
        if let Ok(admitted) = answer
            && !self.model.config.is_memory()
            && !is_known
        {
            assert_eq!(admitted.after, Pending::nth(self.log.open_no));
        }
        answer
    }

    /// The model takes the messages one by one.
    fn admit_run(&mut self, messages: &[(usize, usize, Option<u8>)]) {
        // What has to be read for between two messages cannot be compared.
        let most = if self.is_lazy() { messages.len() } else { 1 };
        self.settle();
        let mut run = Vec::from_iter(messages[..most].iter().map(|&(subject, payload, id)| Message {
            subject: SUBJECTS[subject].as_bytes(),
            payload: &[0; 200][..payload],
            id: id.map(u128::from),
            ..Message::default()
        }));
        let now = Clock::at(self.now);
        let stored = self.decide(|decider, log| decider.admit_run(&now, &mut run, log)).map_or(0, |(count, _)| count);
        for message in &run[..stored] {
            assert_eq!(self.model.admit(self.now, &Inbound::plain(message), false), Ok((message.seq, false)));
        }
    }

    pub(super) fn admit_batch(&mut self, messages: &[Inbound<'_>]) -> Result<Admitted, BatchRefused> {
        self.settle();
        let answer = self.decide_batch(messages)?;
        self.model.admit_batch(self.now, messages);
        assert_eq!(answer.seq, self.model.last);
        Ok(answer)
    }

    /// Admits a batch that replaces older messages, which the model does not know.
    pub(super) fn admit_rollups(&mut self, messages: &[Inbound<'_>]) -> Admitted {
        self.decide_batch(messages).unwrap()
    }

    fn decide_batch(&mut self, messages: &[Inbound<'_>]) -> Result<Admitted, BatchRefused> {
        let now = Clock::at(self.now);
        loop {
            match self.decide(|decider, log| decider.admit_batch(&now, messages, log)) {
                Err(BatchRefused { refused: Refused { why: RefusalReason::Unsettled, .. }, .. }) => self.settle(),
                answer => return answer,
            }
        }
    }

    fn run_batch(&mut self, subjects: &[usize], id: Option<u8>) {
        // Limits that refuse are not comparable one message at a time.
        if self.model.config.discard == Discard::New {
            return;
        }
        let message = |subject: &usize| Inbound { subject: SUBJECTS[*subject].as_bytes(), ..Inbound::default() };
        let mut messages: Vec<_> = subjects.iter().map(message).collect();
        messages[0].id = id.map(u128::from);
        self.settle();
        let before = self.decided();
        if let Err(refused) = self.admit_batch(&messages) {
            assert!(
                matches!(refused.refused.why, RefusalReason::Full | RefusalReason::DuplicateInBatch { .. }),
                "{refused:?}"
            );
            assert_eq!(self.decided(), before);
        }
    }

    fn run_purge(&mut self, filter: Option<&[u8]>, below: Option<u64>, keep: u64) {
        self.settle();
        let purge = Purge { filter, below, keep };
        let count = loop {
            match self.decide(|decider, log| decider.purge(&purge, log).unwrap()) {
                Some(purged) => break purged.count,
                None => self.settle(),
            }
        };
        assert_eq!(count, self.model.purge(filter, below, keep));
    }

    pub(super) fn purge_unchecked(&mut self, below: u64) {
        let purge = Purge { below: Some(below), ..Purge::default() };
        self.decide(|decider, log| decider.purge(&purge, log).unwrap()).unwrap();
        self.catch_up();
    }

    /// Settles, reading and flushing as it must.
    pub(super) fn settle(&mut self) {
        // A message's own time counts from its commit on.
        let is_due = |stored: &Stored| stored.expires.is_some_and(|at| at <= self.now);
        if self.model.messages.range(self.stream.last_seq() + 1..).any(|(_, stored)| is_due(stored)) {
            while !self.draft.pending().is_none() {
                self.flush_one();
            }
        }
        self.model.expire(self.now, STEP_BITS);
        loop {
            let settled = self.draft.settle(&mut self.stream, &Clock::at(self.now), &mut self.log);
            self.draft.commit(&mut self.stream, None, &mut self.log);
            match settled {
                Settled::Done => break,
                Settled::Needs(block) => self.supply(block),
                Settled::AfterCommit if !self.draft.pending().is_none() => self.flush_one(),
                Settled::AfterCommit | Settled::Again => {}
            }
        }
        self.marked.append(&mut self.log.marked);
    }

    pub(super) fn state(&mut self) -> State {
        self.catch_up();
        self.check();
        self.stream.state().expect("settled")
    }

    pub(super) fn snapshot(&mut self) -> Vec<u8> {
        self.settle();
        let mut bytes = Vec::new();
        self.stream.snapshot(&mut bytes);
        bytes
    }

    /// What a decision would change: the draft's numbers, and the open batch.
    pub(super) fn decided(&self) -> String {
        let draft = &self.draft;
        format!("{:?}", (draft.first_seq(), draft.last_seq(), draft.messages(), draft.bytes(), &self.log.open))
    }

    pub(super) fn fill_log(&mut self, is_full: bool) {
        self.log.is_full = is_full;
    }

    fn supply(&mut self, block: Block) {
        let records = self.read(&block);
        let details: Vec<Detail<'_>> = records
            .iter()
            .filter(|record| self.stream.is_needed(record.seq))
            .filter(|record| self.unreadable.as_ref().is_none_or(|range| !range.contains(&record.seq)))
            .map(|record| Detail {
                seq: record.seq,
                time: record.stored.time,
                subject: &record.stored.subject,
                sizes: RecordSizes {
                    reply: 0,
                    headers: record.stored.headers as u32,
                    payload: record.stored.payload as u32,
                    record: record.bytes(),
                },
            })
            .collect();
        assert!(block.from <= block.upto && block.upto <= self.stream.last_seq(), "{block:?}");
        let needed = self.stream.needed_in(block.from..=block.upto);
        let seqs: Vec<u64> = details.iter().map(|detail| detail.seq).collect();
        self.draft.supply(&mut self.stream, &Clock::at(self.now), details, &mut self.log);
        self.draft.commit(&mut self.stream, None, &mut self.log);
        assert!(self.unreadable.is_some() || seqs.len() as u64 == needed, "{block:?}: only {seqs:?}");
    }

    /// As a reader does: from the position forward within the segment, runs of the range, until its last number.
    fn read(&self, block: &Block) -> Vec<Record> {
        let range = block.from..=block.upto;
        let Some(position) = block.position else {
            return self.log.memory.range(range).map(|(_, record)| record.clone()).collect();
        };
        let mut found = BTreeMap::new();
        let near =
            |written: &&Written| written.position >= position && written.position.segment() == position.segment();
        for written in self.disk.iter().filter(near) {
            let moved = written.batch.moved.iter().flat_map(|run| &run.records);
            for record in written.batch.messages.iter().chain(moved) {
                if range.contains(&record.seq) {
                    found.entry(record.seq).or_insert_with(|| record.clone());
                }
            }
        }
        found.into_values().collect()
    }

    pub(super) fn finish(&mut self) {
        self.log.is_full = false;
        self.flush_all();
        self.check();
        self.crash(0, false);
    }
}
