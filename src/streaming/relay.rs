//! Messages between the instances of the service, which the shards relay.

use prost::Message as _;

use super::clients::FROM_SERVICE;
use super::cluster::Notice;
use super::records::ClientRecord;
use crate::base::server_id::ServerId;
use crate::shard::service::Outbox;
use crate::storage::log::LogId;

/// A message from one instance to another, or to all. Fields named `request` are payloads as clients have sent them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RelayMessage<'a> {
    /// To a channel's home: a publish.
    Publish { reply: &'a [u8], request: &'a [u8] },
    /// To a channel's home: a subscription.
    Subscribe { reply: &'a [u8], request: &'a [u8] },
    /// To a channel's home: the end of a subscription. A durable one goes too.
    Unsubscribe { reply: &'a [u8], request: &'a [u8] },
    /// To a channel's home: the end of a subscription. A durable one stays.
    CloseSubscription { reply: &'a [u8], request: &'a [u8] },
    /// To the client manager: a client wants to be known.
    Connect { reply: &'a [u8], request: &'a [u8] },
    /// To all: this client is closing. Each passes it on to the client manager, and by then has done everything that
    /// the client has sent before.
    Closing(Closing<'a>),
    /// To the client manager: one of the instances has come to this.
    Closed(Closing<'a>),
    /// To all: this client is known now.
    Up(ClientRecord),
    /// To all: it is known no longer.
    Down { id: &'a str },
    /// To all: whether a client leaves heartbeats without an answer.
    Silent { id: &'a str, is_silent: bool },
    /// To the client manager: a client that leaves heartbeats without an answer has sent a ping.
    Pinged { id: &'a str },
    /// To a channel's home, in a cluster: an acknowledgement that came on the subject `inbox`.
    Ack { inbox: &'a [u8], request: &'a [u8] },
    /// To the client manager, in a cluster: a ping is of no client that is known.
    Stranger { reply: &'a [u8] },
    /// Between the node and the shards.
    Notice(Box<Notice>),
    /// To the node: a frame for a peer. More of it may be appended to the encoding.
    FrameTo { peer: ServerId, session: u64, frame: &'a [u8] },
    /// To the shard of a log: a frame of a peer.
    FrameFrom { peer: ServerId, log: LogId, frame: &'a [u8] },
}

/// A client's request to be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Closing<'a> {
    /// The shard that it came to.
    pub(super) shard: u16,
    /// Counted by that shard.
    pub(super) number: u64,
    pub(super) id: &'a str,
    pub(super) reply: &'a [u8],
}

const PUBLISH: u8 = 1;
const SUBSCRIBE: u8 = 2;
const UNSUBSCRIBE: u8 = 3;
const CLOSE_SUBSCRIPTION: u8 = 4;
const CONNECT: u8 = 5;
const CLOSING: u8 = 6;
const CLOSED: u8 = 7;
const UP: u8 = 8;
const DOWN: u8 = 9;
const SILENT: u8 = 10;
const ANSWERS: u8 = 11;
const PINGED: u8 = 12;
const ACK: u8 = 13;
const STRANGER: u8 = 14;
const NOTICE: u8 = 15;
const FRAME_TO: u8 = 16;
const FRAME_FROM: u8 = 17;

impl<'a> RelayMessage<'a> {
    /// Sends it to all instances, in the name of the service.
    pub(super) fn broadcast(&self, out: &mut Outbox) {
        out.relay(None, FROM_SERVICE, |bytes| self.encode(bytes));
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let mut pair = |kind: u8, first: &[u8], second: &[u8]| {
            out.push(kind);
            out.extend_from_slice(&(first.len() as u32).to_le_bytes());
            out.extend_from_slice(first);
            out.extend_from_slice(second);
        };
        match self {
            Self::Publish { reply, request } => pair(PUBLISH, reply, request),
            Self::Subscribe { reply, request } => pair(SUBSCRIBE, reply, request),
            Self::Unsubscribe { reply, request } => pair(UNSUBSCRIBE, reply, request),
            Self::CloseSubscription { reply, request } => pair(CLOSE_SUBSCRIPTION, reply, request),
            Self::Connect { reply, request } => pair(CONNECT, reply, request),
            Self::Closing(closing) => pair(CLOSING, closing.reply, &closing.encode()),
            Self::Closed(closing) => pair(CLOSED, closing.reply, &closing.encode()),
            Self::Up(record) => pair(UP, b"", &record.encode_to_vec()),
            Self::Down { id } => pair(DOWN, b"", id.as_bytes()),
            Self::Silent { id, is_silent: true } => pair(SILENT, b"", id.as_bytes()),
            Self::Silent { id, is_silent: false } => pair(ANSWERS, b"", id.as_bytes()),
            Self::Pinged { id } => pair(PINGED, b"", id.as_bytes()),
            Self::Ack { inbox, request } => pair(ACK, inbox, request),
            Self::Stranger { reply } => pair(STRANGER, reply, b""),
            Self::Notice(notice) => pair(NOTICE, b"", &serde_json::to_vec(notice).expect("it is plain data")),
            Self::FrameTo { peer, session, frame } => {
                pair(FRAME_TO, [peer.get(), *session].map(u64::to_le_bytes).as_flattened(), frame);
            }
            Self::FrameFrom { peer, log, frame } => {
                pair(FRAME_FROM, [peer.get(), log.0.into()].map(u64::to_le_bytes).as_flattened(), frame);
            }
        }
    }

    /// `None` at bytes that [`RelayMessage::encode`] does not make.
    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (&kind, rest) = bytes.split_first()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (reply, request) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        let id = || std::str::from_utf8(request).ok();
        let number = |at: usize| reply.as_chunks().0.get(at).copied().map(u64::from_le_bytes);
        Some(match kind {
            PUBLISH => Self::Publish { reply, request },
            SUBSCRIBE => Self::Subscribe { reply, request },
            UNSUBSCRIBE => Self::Unsubscribe { reply, request },
            CLOSE_SUBSCRIPTION => Self::CloseSubscription { reply, request },
            CONNECT => Self::Connect { reply, request },
            CLOSING => Self::Closing(Closing::decode(reply, request)?),
            CLOSED => Self::Closed(Closing::decode(reply, request)?),
            UP => Self::Up(ClientRecord::decode(request).ok()?),
            DOWN => Self::Down { id: id()? },
            SILENT => Self::Silent { id: id()?, is_silent: true },
            ANSWERS => Self::Silent { id: id()?, is_silent: false },
            PINGED => Self::Pinged { id: id()? },
            ACK => Self::Ack { inbox: reply, request },
            STRANGER => Self::Stranger { reply },
            NOTICE => Self::Notice(serde_json::from_slice(request).ok()?),
            FRAME_TO => Self::FrameTo { peer: ServerId::new(number(0)?)?, session: number(1)?, frame: request },
            FRAME_FROM => {
                let log = LogId(number(1)?.try_into().ok()?);
                Self::FrameFrom { peer: ServerId::new(number(0)?)?, log, frame: request }
            }
            _ => return None,
        })
    }
}

impl<'a> Closing<'a> {
    /// All but the reply subject.
    fn encode(&self) -> Vec<u8> {
        [&self.shard.to_le_bytes()[..], &self.number.to_le_bytes(), self.id.as_bytes()].concat()
    }

    fn decode(reply: &'a [u8], rest: &'a [u8]) -> Option<Self> {
        let (shard, rest) = rest.split_first_chunk()?;
        let (number, id) = rest.split_first_chunk()?;
        let id = std::str::from_utf8(id).ok()?;
        Some(Self { shard: u16::from_le_bytes(*shard), number: u64::from_le_bytes(*number), id, reply })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_said_is_heard() {
        let (reply, request, id) = (&b"_INBOX.1"[..], &b"\x0a\x01x"[..], "me");
        let closing = Closing { shard: 3, number: 1 << 40, id, reply };
        let record = ClientRecord { id: "me".into(), hb_inbox: "hb".into(), conn_id: b"c\0".to_vec() };
        for relay in [
            RelayMessage::Publish { reply, request },
            RelayMessage::Publish { reply: b"", request: b"" },
            RelayMessage::Subscribe { reply, request },
            RelayMessage::Unsubscribe { reply, request },
            RelayMessage::CloseSubscription { reply, request },
            RelayMessage::Connect { reply, request },
            RelayMessage::Closing(closing),
            RelayMessage::Closed(closing),
            RelayMessage::Up(record),
            RelayMessage::Down { id },
            RelayMessage::Silent { id, is_silent: true },
            RelayMessage::Silent { id, is_silent: false },
            RelayMessage::Pinged { id },
            RelayMessage::Ack { inbox: reply, request },
            RelayMessage::Stranger { reply },
            RelayMessage::Notice(Box::new(Notice::Leader(Some(ServerId::of("a"))))),
            RelayMessage::FrameTo { peer: ServerId::of("a"), session: 1 << 40, frame: request },
            RelayMessage::FrameFrom { peer: ServerId::of("a"), log: LogId(3), frame: request },
        ] {
            let mut bytes = Vec::new();
            relay.encode(&mut bytes);
            assert_eq!(RelayMessage::decode(&bytes), Some(relay));
        }
        assert_eq!(RelayMessage::decode(b""), None);
        assert_eq!(RelayMessage::decode(b"\x01\xff\0\0\0"), None);
        assert_eq!(RelayMessage::decode(b"\x63\0\0\0\0"), None);
    }
}
