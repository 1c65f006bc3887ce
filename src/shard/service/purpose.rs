//! Keeps what the server sends from counting as a request to an API.
//!
//! Users choose reply subjects, delivery subjects and destinations of republishing, and no publish permission covers
//! them. So each message of the server carries its [`Purpose`], and services act only on those that are meant for them.
//! Leats tell each other the purpose on their routes and gateways. Leafnodes and connections to other servers have no
//! such mark: there, the subject decides ([`ApiSubject`]).

use super::Source;
use crate::shard::neighbours::replies::without_prefix;
use crate::shard::slots::ConnSlot;
use crate::wire::message::Message;

/// Why the server sends a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// It goes to an inbox that a request has named.
    #[default]
    Reply,
    /// Streams may store it: an advisory, a republished message, a push delivery.
    Publication,
    /// The server is the client of an API, as a mirror is.
    Request,
}

impl Purpose {
    const ALL: [Self; 3] = [Self::Reply, Self::Publication, Self::Request];

    /// What stands in place of a connection in the [`Source`] of such a message.
    pub(crate) fn slot(self) -> ConnSlot {
        match self {
            Self::Reply => ConnSlot::SERVICE,
            Self::Publication => ConnSlot::SERVICE_PUBLICATION,
            Self::Request => ConnSlot::SERVICE_REQUEST,
        }
    }

    /// `None` for the slot of a connection.
    #[inline]
    pub(crate) fn of(slot: ConnSlot) -> Option<Self> {
        Self::ALL.into_iter().find(|purpose| purpose.slot() == slot)
    }

    /// What stands in place of the route in the [`Source`] of such a message of another server.
    #[inline]
    pub(crate) fn routed_slot(self) -> ConnSlot {
        ConnSlot(ConnSlot::ROUTED.0 - self as u32)
    }

    /// As routes have it.
    pub(crate) fn name(self) -> &'static [u8] {
        match self {
            Self::Reply => b"reply",
            Self::Publication => b"publication",
            Self::Request => b"request",
        }
    }

    pub(crate) fn named(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|purpose| purpose.name() == name)
    }
}

impl Source {
    /// The sender of a message that the former leader of a stream has forwarded to `shard`.
    pub(crate) fn forwarded(shard: u16, purpose: Option<Purpose>) -> Self {
        Self { shard, conn: purpose.map_or(ConnSlot::FORWARDED, Purpose::routed_slot), cid: 0 }
    }

    /// Why the server has sent the message; `None` if a client or another server has.
    #[inline]
    pub(crate) fn purpose(self) -> Option<Purpose> {
        Purpose::of(self.conn)
    }

    /// The same for this server and the Leats behind its routes and gateways.
    #[inline]
    pub(crate) fn purpose_in_cluster(self) -> Option<Purpose> {
        Purpose::ALL.into_iter().find(|purpose| purpose.slot() == self.conn || purpose.routed_slot() == self.conn)
    }

    /// Whether an API may act on the message.
    #[inline]
    pub(crate) fn may_request(self) -> bool {
        matches!(self.purpose_in_cluster(), None | Some(Purpose::Request))
    }
}

/// The kinds of subjects on which NATS servers act.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ApiSubject {
    /// Never a legitimate reply subject.
    Request,
    /// A reply subject that a server has issued.
    Acknowledgement,
}

impl ApiSubject {
    /// `None` for an ordinary subject.
    #[inline]
    pub(crate) fn of(subject: &[u8]) -> Option<Self> {
        matches!(subject, [b'$', ..] | [b'_', b'S' | b'G', ..]).then(|| Self::of_reserved(subject))?
    }

    fn of_reserved(subject: &[u8]) -> Option<Self> {
        let mut tokens = crate::base::subject::tokens(without_prefix(subject));
        match [tokens.next()?, tokens.next()?, tokens.next()?] {
            [b"$JS", b"ACK" | b"FC", _] | [b"$JS", b"SNAPSHOT", b"ACK"] => Some(Self::Acknowledgement),
            [b"$JS", b"API" | b"SNAPSHOT", _]
            | [b"$JS", _, b"API"]
            | [b"$SYS", b"REQ", _]
            | [b"_STAN", b"discover" | b"pub" | b"sub" | b"unsub" | b"subclose" | b"close", _] => Some(Self::Request),
            _ => None,
        }
    }
}

/// Whether a subject is one of the server's APIs, or near enough to one that no topic of MQTT may stand for it.
pub(crate) fn is_closed_to_mqtt(subject: &[u8]) -> bool {
    let prefixes: [&[u8]; 8] = [b"$JS.", b"$SYS.", b"$MQTT.", b"$LEAT.", b"_STAN.", b"$NRG.", b"$GR.", b"_GR_."];
    prefixes.iter().any(|prefix| subject.starts_with(prefix)) || ApiSubject::of(subject).is_some()
}

/// The requests that every server of a JetStream takes, behind the prefix of its API.
pub(crate) const CALLS_OF_ALL: [&str; 13] = [
    "INFO",
    "STREAM.>",
    "CONSUMER.CREATE.>",
    "CONSUMER.DELETE.>",
    "CONSUMER.DURABLE.>",
    "CONSUMER.INFO.>",
    "CONSUMER.LEADER.>",
    "CONSUMER.LIST.>",
    "CONSUMER.NAMES.>",
    "CONSUMER.PAUSE.>",
    "CONSUMER.PEER.>",
    "CONSUMER.RESET.>",
    "CONSUMER.UNPIN.>",
];

/// What follows the prefix of JetStream's API in a subject, with or without a domain.
#[inline]
fn jetstream_call(subject: &[u8]) -> Option<&[u8]> {
    let rest = subject.strip_prefix(b"$JS.")?;
    let behind_domain = rest[memchr::memchr(b'.', rest)?..].strip_prefix(b".API.");
    behind_domain.or_else(|| rest.strip_prefix(b"API."))
}

/// Whether a subject asks JetStream for a new stream, which goes to the cluster of its client, or for an info, which names the
/// mirrors there first.
#[inline]
pub(crate) fn depends_on_cluster(subject: &[u8]) -> bool {
    jetstream_call(subject).is_some_and(|call| {
        ["STREAM.CREATE.", "STREAM.RESTORE.", "STREAM.INFO."].iter().any(|it| call.starts_with(it.as_bytes()))
    })
}

/// Whether a subject asks JetStream for something that decides what becomes of the publishes before it.
#[inline]
pub(super) fn orders_publishes(subject: &[u8]) -> bool {
    jetstream_call(subject).is_some_and(|call| {
        ["STREAM.PURGE.", "CONSUMER.CREATE.", "CONSUMER.DURABLE."].iter().any(|it| call.starts_with(it.as_bytes()))
    })
}

/// Whether a subject is that of a request which each server of a JetStream gets.
pub(crate) fn is_for_all_servers(subject: &[u8]) -> bool {
    jetstream_call(subject).is_some_and(|call| {
        call == b"INFO" || call.starts_with(b"STREAM.") || call.starts_with(b"CONSUMER.") && !is_pull(subject)
    })
}

/// Whether a subject asks a consumer for messages.
#[inline]
pub(crate) fn is_pull(subject: &[u8]) -> bool {
    jetstream_call(subject).is_some_and(|call| call.starts_with(b"CONSUMER.MSG.NEXT."))
}

/// Whether a message may go to another server: neither it nor the reply to it would pass there as a request that
/// nobody was authorised to make.
#[inline]
pub(crate) fn may_leave(source: Source, message: &Message<'_>) -> bool {
    (source.may_request() || ApiSubject::of(message.destination()).is_none())
        && ApiSubject::of(message.reply()) != Some(ApiSubject::Request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subjects_of_apis_are_told_from_others() {
        for (kind, subjects) in [
            (Some(ApiSubject::Request), "$JS.API.INFO $JS.hub.API.INFO $SYS.REQ.USER.INFO _STAN.pub.c.a"),
            (Some(ApiSubject::Request), "$JS.SNAPSHOT.RESTORE.S.x _GR_.Q9nuOZ.KSy72o.$JS.API.INFO"),
            (Some(ApiSubject::Acknowledgement), "$JS.ACK.API.c.1 $JS.FC.S.c.x $JS.SNAPSHOT.ACK.S.x"),
            (None, "a _INBOX.a.b $JS.M.x $JS.EVENT.ADVISORY.API $KV.b.API $SYS._INBOX.x _STAN.acks.x _STAN.raft.c"),
        ] {
            for subject in subjects.split(' ') {
                assert_eq!(ApiSubject::of(subject.as_bytes()), kind, "{subject}");
            }
        }
    }
}
