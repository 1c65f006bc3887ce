//! What a shard and the store of an account's sessions tell each other, as messages in the system account.
//!
//! A *link* is one shard's side, for one account. It sends *operations*, and keeps each until it is answered. The leader of the
//! store answers in order, when what it tells is committed, and sends the deliveries for the link's connections.
//!
//! Frames travel in [pieces](super::pieces), which are numbered from zero in each *round*, in both directions. Whoever misses one
//! ends the round, as does a new leader, which knows of none. The link then begins the next: it names its sessions, and repeats its
//! operations. Those are numbered across rounds, so that a leader recognises one that has had its effect.

use bytes::Bytes;
use prost::{Enumeration, Message, Oneof};
use sha2::{Digest, Sha256};

/// The stream that has all of an account's sessions, queued messages and retained messages.
pub(crate) const STREAM: &str = "$MQTT";
/// A member of its metadata, without which a stream of that name is an ordinary one.
pub(crate) const STREAM_MARK: (&str, &str) = ("mqtt", "sessions");
/// Before the subject of a message with which a client of NATS reaches the sessions.
pub(crate) const PUBLISH_PREFIX: &str = "$MQTT.pub.";
/// Before the subject of a message that is in queues. The stream of a nats-server takes its messages there too.
pub(crate) const QUEUED_PREFIX: &[u8] = b"$MQTT.msgs.";
/// Before all subjects of this module.
pub(crate) const PREFIX: &str = "$MQTT.sys.";
/// A frame is sent when it has so many bytes.
pub(crate) const FRAME_BYTES: usize = 128 << 10;
/// A link that gets no answer for so long closes the connections that depend on the store.
pub(crate) const LINK_TIMEOUT_NS: i64 = 20_000_000_000;
/// How long after its question a [`Verdict`] holds, unless the store is heard of.
pub(crate) const ABSENCE_NS: u64 = 2_000_000_000;
/// The messages of a session's queue have packet ids up to this, by their numbers. The others are left to its connection.
pub(crate) const QUEUE_IDS: u16 = 1 << 15;
/// A session that never expires.
pub(crate) const FOREVER_S: u32 = u32::MAX;

/// The subjects for one account.
#[derive(Clone, Debug)]
pub(crate) struct Subjects(String);

impl Subjects {
    pub(crate) fn of(account: &str) -> Self {
        Self(format!("{PREFIX}{}", data_encoding::HEXLOWER.encode(&Sha256::digest(account)[..16])))
    }

    /// For the pieces of a [`ToStore`].
    pub(crate) fn store(&self) -> Vec<u8> {
        format!("{}.store", self.0).into_bytes()
    }

    /// For those of a [`FromStore`].
    pub(crate) fn link(&self, link: u64) -> Vec<u8> {
        format!("{}.link.{link:x}", self.0).into_bytes()
    }

    /// For a [`Notice`].
    pub(crate) fn links(&self) -> Vec<u8> {
        format!("{}.links", self.0).into_bytes()
    }

    /// For a [`Verdict`].
    pub(crate) fn verdicts(&self, link: u64) -> Vec<u8> {
        format!("{}.verdict.{link:x}", self.0).into_bytes()
    }
}

/// Where a link sends a [`Question`]: to the JetStream of the server with this id, or to any.
pub(crate) fn lookup_subject(server: Option<&str>) -> Vec<u8> {
    format!("{PREFIX}lookup.{}", server.unwrap_or("any")).into_bytes()
}

/// About an account whose store does not answer.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Question {
    #[prost(string, tag = 1)]
    pub(crate) account: String,
    /// For a new store, if the configuration has a number.
    #[prost(uint32, optional, tag = 2)]
    pub(crate) replicas: Option<u32>,
    /// By the link's clock. A verdict holds from then on, however late it comes.
    #[prost(uint64, tag = 3)]
    pub(crate) asked_at: u64,
}

/// What JetStream says to that.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Verdict {
    /// Otherwise no server keeps sessions for it.
    #[prost(bool, tag = 1)]
    pub(crate) has_jetstream: bool,
    /// For a new store.
    #[prost(uint32, tag = 2)]
    pub(crate) replicas: u32,
    /// It may be yet to load its JWT otherwise.
    #[prost(bool, tag = 3)]
    pub(crate) knows_account: bool,
    /// It is sure that there is none yet.
    #[prost(bool, tag = 4)]
    pub(crate) lacks_store: bool,
    /// A new one has to [wait](super::stream::DELAY_MARK).
    #[prost(bool, tag = 5)]
    pub(crate) is_delayed: bool,
    /// As in the question.
    #[prost(uint64, tag = 6)]
    pub(crate) asked_at: u64,
}

/// Names a store or a shared subscription in [headers](super::properties::mark_queued).
pub(crate) fn hash(name: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(name)
}

/// Tells a message that is sent again from another one with its packet id. A mapping may give it another subject each time.
pub(crate) fn fingerprint(topic: &[u8], payload: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(payload, hash(topic))
}

/// The packet id of the message with this number in its queue.
pub(crate) fn queue_packet_id(number: u64) -> u16 {
    1 + (number % u64::from(QUEUE_IDS)) as u16
}

/// To all links of an account.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Notice {
    /// The store has a new leader.
    #[prost(bool, tag = 1)]
    pub(crate) is_new_leader: bool,
    #[prost(message, repeated, tag = 2)]
    pub(crate) arrivals: Vec<Arrival>,
    #[prost(fixed64, tag = 3)]
    pub(crate) link: u64,
}

/// A client has connected, so older connections with its id are to be closed.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Arrival {
    #[prost(string, tag = 1)]
    pub(crate) client_id: String,
    /// By the calendar of its server.
    #[prost(int64, tag = 2)]
    pub(crate) time: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ToStore {
    /// Bytes of the pieces that the link has got in this round.
    #[prost(uint64, tag = 1)]
    pub(crate) heard_bytes: u64,
    /// Operations with lower numbers are not repeated.
    #[prost(uint64, tag = 2)]
    pub(crate) oldest: u64,
    /// They come before all operations of a round.
    #[prost(message, repeated, tag = 3)]
    pub(crate) attachments: Vec<Attachment>,
    #[prost(message, repeated, tag = 4)]
    pub(crate) operations: Vec<Operation>,
    /// It wants a frame, be it empty.
    #[prost(bool, tag = 5)]
    pub(crate) is_ping: bool,
}

/// A session whose connection has outlasted a round.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Attachment {
    #[prost(uint64, tag = 1)]
    pub(crate) cid: u64,
    #[prost(uint32, tag = 2)]
    pub(crate) session: u32,
    /// The connection has got the messages with lower numbers.
    #[prost(uint64, tag = 3)]
    pub(crate) next: u64,
    /// The store has answered the completion of all but so many.
    #[prost(uint64, tag = 4)]
    pub(crate) open_max: u64,
    /// The [stamp](Delivery::stamp) of the last of them.
    #[prost(fixed32, tag = 5)]
    pub(crate) stamp: u32,
    /// The last operation that has changed its filters. A restored volume may be from before that.
    #[prost(uint64, tag = 6)]
    pub(crate) last_change: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Operation {
    #[prost(uint64, tag = 1)]
    pub(crate) number: u64,
    /// The connection that it is of.
    #[prost(uint64, tag = 2)]
    pub(crate) cid: u64,
    /// Of that connection; zero if it has none in the store.
    #[prost(uint32, tag = 3)]
    pub(crate) session: u32,
    #[prost(oneof = "Action", tags = "4, 5, 6, 7, 8, 9, 10, 11, 12, 13")]
    pub(crate) action: Option<Action>,
    /// Of a publish at QoS 2: its [`fingerprint`].
    #[prost(fixed64, tag = 14)]
    pub(crate) fingerprint: u64,
}

#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum Action {
    #[prost(message, boxed, tag = 4)]
    Connect(Box<Connect>),
    #[prost(message, tag = 5)]
    Disconnect(Disconnect),
    #[prost(message, tag = 6)]
    Discard(Discard),
    #[prost(message, tag = 7)]
    Change(FilterChange),
    #[prost(message, boxed, tag = 8)]
    Publish(Box<Publication>),
    /// A PUBREL of the client, by its packet id.
    #[prost(uint32, tag = 9)]
    Release(u32),
    /// Its PUBREC.
    #[prost(uint32, tag = 10)]
    Received(u32),
    /// Its PUBACK or PUBCOMP; or the message is not for it.
    #[prost(uint32, tag = 11)]
    Completed(u32),
    #[prost(message, tag = 12)]
    Fetch(Fetch),
    /// Asks for the [held](Answer::held_ids) message with this packet id.
    #[prost(uint32, tag = 13)]
    Claim(u32),
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Connect {
    #[prost(string, tag = 1)]
    pub(crate) client_id: String,
    #[prost(bool, tag = 2)]
    pub(crate) clean_start: bool,
    #[prost(uint32, tag = 3)]
    pub(crate) expiry_s: u32,
    /// Most messages that are sent and not completed.
    #[prost(uint32, tag = 4)]
    pub(crate) window: u32,
    /// Most messages in the queue.
    #[prost(uint32, tag = 5)]
    pub(crate) queued_max: u32,
    #[prost(message, optional, tag = 6)]
    pub(crate) will: Option<Publication>,
    #[prost(uint32, tag = 7)]
    pub(crate) will_delay_s: u32,
    #[prost(message, required, tag = 8)]
    pub(crate) login: Login,
}

/// When a client has logged in. An operation that is late must not take a session from a newer connection.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Login {
    /// By the calendar of its server.
    #[prost(int64, tag = 1)]
    pub(crate) time: i64,
    /// So long before the frame was sent.
    #[prost(int64, tag = 2)]
    pub(crate) age_ns: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Disconnect {
    #[prost(bool, tag = 1)]
    pub(crate) sends_will: bool,
    #[prost(uint32, optional, tag = 2)]
    pub(crate) expiry_s: Option<u32>,
}

/// A clean session has begun, which ends a stored one.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Discard {
    #[prost(string, tag = 1)]
    pub(crate) client_id: String,
    #[prost(message, required, tag = 2)]
    pub(crate) login: Login,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct FilterChange {
    #[prost(message, repeated, tag = 1)]
    pub(crate) added: Vec<Filter>,
    #[prost(string, repeated, tag = 2)]
    pub(crate) removed: Vec<String>,
}

/// A subscription as its client has made it.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Filter {
    #[prost(string, tag = 1)]
    pub(crate) text: String,
    #[prost(uint32, tag = 2)]
    pub(crate) qos: u32,
    #[prost(bool, tag = 3)]
    pub(crate) no_local: bool,
    #[prost(bool, tag = 4)]
    pub(crate) retain_as_published: bool,
    /// Zero for none.
    #[prost(uint32, tag = 5)]
    pub(crate) id: u32,
}

/// A message; its [headers](super::properties::Marks) have its QoS and flags.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Publication {
    #[prost(bytes = "bytes", tag = 1)]
    pub(crate) subject: Bytes,
    #[prost(bytes = "bytes", tag = 2)]
    pub(crate) reply: Bytes,
    #[prost(bytes = "bytes", tag = 3)]
    pub(crate) headers: Bytes,
    #[prost(bytes = "bytes", tag = 4)]
    pub(crate) payload: Bytes,
    /// Of its publisher.
    #[prost(uint32, tag = 5)]
    pub(crate) packet_id: u32,
    /// How long it has been in the store.
    #[prost(uint32, tag = 6)]
    pub(crate) age_s: u32,
}

/// Asks for the next retained messages that a pattern matches. The link repeats that itself, in a new round.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Fetch {
    #[prost(bytes = "vec", tag = 1)]
    pub(crate) pattern: Vec<u8>,
    /// Their numbers in the stream; both zero at first.
    #[prost(uint64, tag = 2)]
    pub(crate) from: u64,
    #[prost(uint64, tag = 3)]
    pub(crate) upto: u64,
}

/// Its lists are to be taken in the order of its fields.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct FromStore {
    /// Tells the store from those of other domains and accounts.
    #[prost(fixed64, tag = 1)]
    pub(crate) store: u64,
    /// One for each operation, in order.
    #[prost(message, repeated, tag = 2)]
    pub(crate) answers: Vec<Answer>,
    /// What the deliveries refer to.
    #[prost(message, repeated, tag = 3)]
    pub(crate) messages: Vec<Publication>,
    #[prost(message, repeated, tag = 4)]
    pub(crate) deliveries: Vec<Delivery>,
    #[prost(message, repeated, tag = 5)]
    pub(crate) retained: Vec<Retained>,
    /// Connections whose session another one has, or none.
    #[prost(uint64, repeated, tag = 6)]
    pub(crate) displaced: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Answer {
    #[prost(enumeration = "Outcome", tag = 1)]
    pub(crate) outcome: i32,
    /// To a publish: sessions have it in their queues, some for these shared subscriptions.
    #[prost(bool, tag = 2)]
    pub(crate) is_queued: bool,
    #[prost(fixed64, repeated, tag = 3)]
    pub(crate) groups: Vec<u64>,
    /// To a connect.
    #[prost(uint32, tag = 4)]
    pub(crate) session: u32,
    #[prost(bool, tag = 5)]
    pub(crate) is_present: bool,
    #[prost(message, repeated, tag = 6)]
    pub(crate) filters: Vec<Filter>,
    /// The packet ids of messages that nats-server has held, and not published. That is to be done before their release.
    #[prost(uint32, repeated, tag = 8)]
    pub(crate) held_ids: Vec<u32>,
    /// To a claim.
    #[prost(message, optional, boxed, tag = 7)]
    pub(crate) held: Option<Box<Publication>>,
}

impl From<Outcome> for Answer {
    fn from(outcome: Outcome) -> Self {
        Self { outcome: outcome.into(), ..Self::default() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub(crate) enum Outcome {
    Done = 0,
    /// The session has published this message under this packet id, and not released it.
    Duplicate = 1,
    /// The session has no such packet id to release.
    NotFound = 2,
    /// A limit is reached, or the disk is full.
    NoRoom = 3,
    /// The connection does not have the session any more.
    Displaced = 4,
    /// This version does not know the operation.
    Unknown = 5,
}

/// The next step for a message of a session's queue.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Delivery {
    #[prost(uint64, tag = 1)]
    pub(crate) cid: u64,
    /// In the queue.
    #[prost(uint64, tag = 2)]
    pub(crate) number: u64,
    /// The index in [`FromStore::messages`] of what is to be published; `None` for a PUBREL.
    #[prost(uint32, optional, tag = 3)]
    pub(crate) message: Option<u32>,
    #[prost(uint32, tag = 4)]
    pub(crate) qos: u32,
    #[prost(bool, tag = 5)]
    pub(crate) is_duplicate: bool,
    /// Tells the message from another that gets its number after a volume is restored.
    #[prost(fixed32, tag = 6)]
    pub(crate) stamp: u32,
}

/// What a [`Fetch`] has found.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Retained {
    #[prost(uint64, tag = 1)]
    pub(crate) cid: u64,
    /// The number of its operation.
    #[prost(uint64, tag = 2)]
    pub(crate) operation: u64,
    #[prost(message, repeated, tag = 3)]
    pub(crate) messages: Vec<Publication>,
    /// Asks for the rest, if there is any.
    #[prost(message, optional, tag = 4)]
    pub(crate) rest: Option<Fetch>,
}
