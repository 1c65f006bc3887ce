//! The records of a store, which are [notes](crate::jetstream::home::notes::Notes) of its stream.
//!
//! Values are Protocol Buffers, so that fields can be added. A record that makes no sense is passed over.

use prost::Message;

use crate::base::clock::Time;
use crate::wire::mqtt::link::Publication;

/// The name of a record. Numbers have their most significant byte first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Key<'a> {
    /// `l` and its id: a [`LinkRecord`].
    Link(u64),
    /// `s`, its number and `a`: a [`SessionRecord`]. All records of a session begin alike, so that one record removes them.
    Session(u32),
    /// The same with `b`: its [`Progress`].
    Progress(u32),
    /// With `f` and its text: a [`Filter`](crate::wire::mqtt::link::Filter) without that.
    Filter(u32, &'a str),
    /// With `p` and a packet id: what the session has published at QoS 2, and left [`Unreleased`].
    Unreleased(u32, u16),
    /// `t` and the number of a message: its [`Receivers`]. These come behind the sessions, and in the order of the queues.
    Receivers(u64),
}

impl<'a> Key<'a> {
    /// What the keys of a session begin with.
    pub(super) fn prefix_of(session: u32) -> Vec<u8> {
        [b"s", &session.to_be_bytes()[..]].concat()
    }

    /// What those of its unreleased packet ids begin with.
    pub(super) fn unreleased_of(session: u32) -> Vec<u8> {
        [&Self::prefix_of(session), &b"p"[..]].concat()
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let of_session =
            |session: u32, kind: &[u8], rest: &[u8]| [b"s", &session.to_be_bytes()[..], kind, rest].concat();
        match self {
            Self::Link(id) => [b"l", &id.to_be_bytes()[..]].concat(),
            Self::Session(session) => of_session(session, b"a", b""),
            Self::Progress(session) => of_session(session, b"b", b""),
            Self::Filter(session, text) => of_session(session, b"f", text.as_bytes()),
            Self::Unreleased(session, id) => of_session(session, b"p", &id.to_be_bytes()),
            Self::Receivers(seq) => [b"t", &seq.to_be_bytes()[..]].concat(),
        }
    }

    pub(super) fn decode(key: &'a [u8]) -> Option<Self> {
        Some(match key.split_first()? {
            (b'l', id) => Self::Link(u64::from_be_bytes(id.try_into().ok()?)),
            (b't', seq) => Self::Receivers(u64::from_be_bytes(seq.try_into().ok()?)),
            (b's', rest) => {
                let (session, rest) = rest.split_first_chunk()?;
                let session = u32::from_be_bytes(*session);
                match rest.split_first()? {
                    (b'a', []) => Self::Session(session),
                    (b'b', []) => Self::Progress(session),
                    (b'f', text) => Self::Filter(session, str::from_utf8(text).ok()?),
                    (b'p', id) => Self::Unreleased(session, u16::from_be_bytes(id.try_into().ok()?)),
                    _ => return None,
                }
            }
            _ => return None,
        })
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct LinkRecord {
    /// Its publishes and connects up to the operation of this number are not carried out again.
    #[prost(uint64, tag = 1)]
    pub(super) done: u64,
    /// Those of them that had another outcome, and may be repeated yet.
    #[prost(btree_map = "uint64, int32", tag = 2)]
    pub(super) exceptions: std::collections::BTreeMap<u64, i32>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct SessionRecord {
    #[prost(string, tag = 1)]
    pub(super) client_id: String,
    /// Its last connection.
    #[prost(fixed64, tag = 2)]
    pub(super) link: u64,
    #[prost(uint64, tag = 3)]
    pub(super) cid: u64,
    #[prost(int64, tag = 4)]
    pub(super) connected_at: Time,
    #[prost(int64, optional, tag = 5)]
    pub(super) disconnected_at: Option<Time>,
    /// It was there before that connection.
    #[prost(bool, tag = 6)]
    pub(super) was_present: bool,
    #[prost(uint32, tag = 7)]
    pub(super) expiry_s: u32,
    #[prost(uint32, tag = 8)]
    pub(super) window: u32,
    #[prost(uint32, tag = 9)]
    pub(super) queued_max: u32,
    /// Until it is published, or the client has come back.
    #[prost(message, optional, tag = 10)]
    pub(super) will: Option<Publication>,
    #[prost(uint32, tag = 11)]
    pub(super) will_delay_s: u32,
    /// No message up to this is for it: its number may have been that of another session.
    #[prost(uint64, tag = 12)]
    pub(super) created_after: u64,
    /// Of its last connection, by the calendar of that one's server.
    #[prost(int64, tag = 13)]
    pub(super) logged_in_at: Time,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Progress {
    /// So many messages of its queue are completed, from the first on; and the number in the stream of the last of those.
    #[prost(uint64, tag = 1)]
    pub(super) floor: u64,
    #[prost(uint64, tag = 2)]
    pub(super) floor_seq: u64,
    /// The [states](super::queue::State) of the next ones.
    #[prost(bytes = "vec", tag = 3)]
    pub(super) states: Vec<u8>,
    /// So many of the next ones have been sent, if it is not connected.
    #[prost(uint32, tag = 4)]
    pub(super) seen: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Unreleased {
    /// The [`fingerprint`](crate::wire::mqtt::link::fingerprint) of the message.
    #[prost(fixed64, tag = 1)]
    pub(super) fingerprint: u64,
    /// Or the message itself, if nats-server has held it until its release.
    #[prost(message, optional, boxed, tag = 2)]
    pub(super) held: Option<Box<Publication>>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Receivers {
    /// Sessions, by the QoS at which they get the message.
    #[prost(uint32, repeated, tag = 1)]
    pub(super) at_least_once: Vec<u32>,
    #[prost(uint32, repeated, tag = 2)]
    pub(super) exactly_once: Vec<u32>,
    /// The low bits of the time at which it was queued: its [stamp](crate::wire::mqtt::link::Delivery::stamp).
    #[prost(fixed32, tag = 3)]
    pub(super) stamp: u32,
}

impl Receivers {
    /// Each with its QoS.
    pub(super) fn each(&self) -> impl Iterator<Item = (u32, u8)> {
        self.at_least_once
            .iter()
            .map(|session| (*session, 1))
            .chain(self.exactly_once.iter().map(|session| (*session, 2)))
    }
}
