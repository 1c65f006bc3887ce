//! What the clients of one stream asked, what they were answered, and when.

use std::ops::Range;

use super::dead_letters::DeadLetter;
use super::jobs::Jobs;

/// A reading of a clock that all clients share, in nanoseconds. Only the order of readings matters to the checks.
pub type Time = u64;

/// Later than every reading.
pub(super) const NEVER: Time = Time::MAX;

/// A subject of the stream, by its last token.
pub type Subject = u32;

/// A durable consumer. One that is deleted and created again gets a new number.
pub type ConsumerId = u32;

/// The operations on one stream, from its creation on.
#[derive(Clone, Debug)]
pub struct History {
    pub(super) stream: String,
    pub(super) config: Config,
    ops: Vec<Op>,
    restarts: Vec<OpId>,
}

/// The settings of a stream that remove messages and never change. For `max_msgs` see [`Request::Limit`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Config {
    /// Whether acknowledgements remove messages.
    pub retention: Retention,
    /// How many messages of each subject are kept: the history of a bucket.
    pub max_msgs_per_subject: Option<usize>,
    /// It is a work queue with order per key and dead letters.
    pub jobs: Option<Jobs>,
}

/// Whether acknowledgements remove messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Retention {
    /// They do not.
    #[default]
    Limits,
    /// The first one does.
    WorkQueue,
    /// A message stays while a consumer needs it.
    Interest,
}

/// An operation of a history. That of a publish also identifies its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub(super) usize);

#[derive(Clone, Debug)]
pub(super) struct Op {
    /// The connection that it was sent on.
    pub(super) client: u32,
    pub(super) begin: Time,
    pub(super) request: Request,
    /// [`NEVER`] without an answer.
    pub(super) end: Time,
    pub(super) answer: Option<Answer>,
}

/// What a client asks for.
#[derive(Clone, Debug)]
pub enum Request {
    /// Stores a message.
    Publish(Publish),
    /// Sends a message with an id once more.
    Resend(OpId),
    /// Reads without changing anything.
    Read(Query),
    /// Purges, or deletes one message.
    Remove {
        /// Only messages of these subjects.
        filter: Filter,
        /// Only messages with these numbers.
        seqs: Range<u64>,
    },
    /// Sets `max_msgs`, beyond which the oldest messages are discarded.
    Limit(u64),
    /// Creates a consumer that starts at the first message, or changes its filter.
    Configure(ConsumerId, Filter),
    /// Deletes a consumer.
    DeleteConsumer(ConsumerId),
    /// Takes messages from a consumer.
    Fetch(ConsumerId),
    /// Acknowledges the message with this number. The answer is the confirmation.
    Ack(ConsumerId, u64),
    /// Terminates it, which is the same unless it becomes a dead letter.
    Term(ConsumerId, u64),
    /// Asks for it again.
    Nak(ConsumerId, u64),
    /// Is answered if the consumer has nothing left to deliver.
    Drain(ConsumerId),
    /// Reads all of a copy once that has caught up. The messages have the numbers that this stream gave them.
    ReadCopy(CopyKind),
    /// Creates the stream for dead letters, or lets it take them again.
    OpenTarget,
    /// Makes it refuse them.
    CloseTarget,
    /// Reads all of it.
    ReadDeadLetters,
    /// Ends the server. Is answered when it runs again.
    Restart(Restart),
}

/// A message, and the conditions under which it is to be stored.
#[derive(Clone, Copy, Debug, Default)]
pub struct Publish {
    /// Where it goes.
    pub subject: Subject,
    /// Bytes of payload beyond those that identify it.
    pub padding_bytes: usize,
    /// It has an id, by which the server recognises a [`Request::Resend`].
    pub has_id: bool,
    /// The number that the last message of the subject must have; 0 if there must be none.
    pub expected: Option<u64>,
    /// The earlier messages that it replaces.
    pub rollup: Option<Rollup>,
    /// Its place in an atomic batch, whose parts are consecutive operations.
    pub batch: Option<BatchPart>,
    /// What it means to a key-value client, if it is not a value: `DEL` or `PURGE`.
    pub marker: Option<&'static str>,
    /// What a header gives as its key.
    pub key: Option<u32>,
}

/// The earlier messages that a message replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rollup {
    /// Those of its subject.
    Subject,
    /// All of the stream.
    All,
}

/// A place in an atomic batch.
#[derive(Clone, Copy, Debug)]
pub struct BatchPart {
    /// Counts from zero.
    pub index: usize,
    /// Messages in the batch.
    pub count: usize,
}

/// What a read asks for.
#[derive(Clone, Debug)]
pub enum Query {
    /// The message with this number.
    At(u64),
    /// The first messages from this number on, as many as the server likes but at least one if there is any.
    Next(Filter, u64),
    /// The last message of each subject, all at one moment: a get or a multi-get.
    Last(Filter),
    /// The initial values of a watcher, which is how clients list keys.
    List(Filter),
    /// The last number of the stream, and its subjects.
    Info,
}

/// A set of subjects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Filter {
    /// All of the stream.
    All,
    /// These.
    Only(Vec<Subject>),
}

/// How another stream copies this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyKind {
    /// Under the same numbers.
    Mirror,
    /// Under numbers of its own.
    Source,
}

/// How a server is ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restart {
    /// It may shut down in order.
    Stop,
    /// It gets no warning.
    Kill,
    /// Only a part of a cluster is ended or frozen, or gives up its leaderships. Requests live on in the other servers.
    Failover,
}

/// What the server said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The request was carried out.
    Done,
    /// The message has this number.
    Stored(u64),
    /// Refused, since the last message of the subject is not the expected one.
    Conflict,
    /// Refused, for this reason.
    Refused(String),
    /// What a read or a fetch brought, in order.
    Messages(Vec<Seen>),
    /// The answer to [`Request::ReadDeadLetters`], in the order of the target.
    DeadLetters(Vec<DeadLetter>),
    /// The answer to [`Query::Info`].
    Info {
        /// The highest number that was given to a message.
        last_seq: u64,
        /// Subjects with at least one message.
        subjects: Vec<Subject>,
    },
}

/// A message that came from the server; see [`History::recognise`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// The number that it came with.
    pub seq: u64,
    /// The publish that it equals, or what it looks like if there is none.
    pub publish: Result<OpId, Box<str>>,
}

impl History {
    /// The history of a new stream, whose subjects are its name and a number.
    #[must_use]
    pub fn new(stream: &str, config: Config) -> Self {
        Self { stream: stream.to_owned(), config, ops: Vec::new(), restarts: Vec::new() }
    }

    /// Records a request, before it is sent but after its connection was made. `client` stands for that connection.
    pub fn begin(&mut self, client: u32, now: Time, request: Request) -> OpId {
        let id = OpId(self.ops.len());
        if matches!(request, Request::Restart(_)) {
            self.restarts.push(id);
        }
        self.ops.push(Op { client, begin: now, request, end: NEVER, answer: None });
        id
    }

    /// Records the answer to a request, after it has arrived.
    ///
    /// # Panics
    /// If the request has an answer already, or was made later.
    pub fn finish(&mut self, id: OpId, now: Time, answer: Answer) {
        let op = &mut self.ops[id.0];
        assert!(op.answer.is_none(), "{op:?} gets a second answer: {answer:?}");
        assert!(op.begin <= now, "{op:?} is answered at {now}");
        (op.end, op.answer) = (now, Some(answer));
    }

    /// Every request, with its answer if it has one.
    pub fn exchanges(&self) -> impl Iterator<Item = (&Request, Option<&Answer>)> {
        self.ops.iter().map(|op| (&op.request, op.answer.as_ref()))
    }

    pub(super) fn op(&self, id: OpId) -> &Op {
        &self.ops[id.0]
    }

    pub(super) fn ops(&self) -> impl Iterator<Item = (OpId, &Op)> {
        self.ops.iter().enumerate().map(|(index, op)| (OpId(index), op))
    }

    /// The message of an operation, if there is such an operation and it is a publish.
    pub(super) fn publish(&self, id: OpId) -> Option<&Publish> {
        match &self.ops.get(id.0)?.request {
            Request::Publish(publish) => Some(publish),
            _ => None,
        }
    }

    /// The restarts that overlap a span of time.
    pub(super) fn restarts(&self, from: Time, to: Time) -> impl DoubleEndedIterator<Item = OpId> {
        self.restarts.iter().copied().filter(move |id| self.op(*id).end >= from && self.op(*id).begin <= to)
    }

    pub(super) fn has_kill(&self, from: Time, to: Time) -> bool {
        self.restarts(from, to)
            .any(|id| matches!(self.op(id).request, Request::Restart(Restart::Kill | Restart::Failover)))
    }

    /// The time after which a request has no new effect: that of its answer, or the end of the server that got it.
    pub(super) fn settled(&self, op: &Op) -> Time {
        if op.answer.is_some() {
            return op.end;
        }
        let later = self.restarts.iter().map(|id| self.op(*id)).filter(|restart| restart.begin > op.begin);
        let later = later.filter(|restart| !matches!(restart.request, Request::Restart(Restart::Failover)));
        later.map(|restart| restart.end).min().unwrap_or(NEVER)
    }

    /// The time from which one of these settings is replaced for certain by another of them.
    pub(super) fn superseded(&self, setting: &Op, settings: impl Iterator<Item = OpId>) -> Time {
        let settled = self.settled(setting);
        let later = settings.map(|id| self.op(id)).filter(|other| other.begin > settled && other.is_done());
        later.map(|other| other.end).min().unwrap_or(NEVER)
    }
}

impl Op {
    pub(super) fn is_done(&self) -> bool {
        self.answer == Some(Answer::Done)
    }

    pub(super) fn is_refused(&self) -> bool {
        matches!(self.answer, Some(Answer::Conflict | Answer::Refused(_)))
    }

    /// The messages that it brought.
    pub(super) fn seen(&self) -> &[Seen] {
        match &self.answer {
            Some(Answer::Messages(seen)) => seen,
            _ => &[],
        }
    }

    pub(super) fn dead_letters(&self) -> &[DeadLetter] {
        match &self.answer {
            Some(Answer::DeadLetters(letters)) => letters,
            _ => &[],
        }
    }
}

impl Filter {
    /// The set of one subject.
    #[must_use]
    pub fn one(subject: Subject) -> Self {
        Self::Only(vec![subject])
    }

    /// Whether a subject is in the set.
    #[must_use]
    pub fn matches(&self, subject: Subject) -> bool {
        match self {
            Self::All => true,
            Self::Only(subjects) => subjects.contains(&subject),
        }
    }
}

/// A time, and the operation that proves something about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Proof {
    pub(super) at: Time,
    pub(super) op: OpId,
}
