//! The messages between clients of NATS Streaming and the service, as Protocol Buffers.
//!
//! Each is the whole payload of one NATS message, without framing. Fields that have their default value are not sent,
//! so that an answer that only says "no error" has no bytes at all. The numbers are the protocol; the names are not.
//!
//! Bytes are shared with the buffer that a message is decoded from, if that is a [`Bytes`]. Text that is not UTF-8 does
//! not decode.

use bytes::Bytes;
use prost::{Enumeration, Message};

/// A client publishes a message to a channel.
#[cfg(test)]
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub(crate) struct PubMsg {
    /// The client's id.
    #[prost(string, tag = "1")]
    pub(crate) client_id: String,
    /// Chosen by the client for this publish, not empty. Comes back in the `PubAck`.
    #[prost(string, tag = "2")]
    pub(crate) guid: String,
    /// The channel. Counts where the NATS subject says something else.
    #[prost(string, tag = "3")]
    pub(crate) subject: String,
    /// Kept and delivered unchanged; may be empty.
    #[prost(string, tag = "4")]
    pub(crate) reply: String,
    /// The payload; may be empty.
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) data: Bytes,
    /// The connection's id. Where it is given, it tells the client, and `client_id` does not count.
    #[prost(bytes = "bytes", tag = "6")]
    pub(crate) conn_id: Bytes,
    /// A digest of the payload, which nobody looks at.
    #[prost(bytes = "bytes", tag = "10")]
    pub(crate) sha256: Bytes,
}

/// The answer to a `PubMsg`.
#[cfg(test)]
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub(crate) struct PubAck {
    /// The publish that is meant.
    #[prost(string, tag = "1")]
    pub(crate) guid: String,
    /// Why the message was not stored; empty if it was.
    #[prost(string, tag = "2")]
    pub(crate) error: String,
}

/// A message of a channel, on its way to a subscriber.
#[cfg(test)]
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub(crate) struct MsgProto {
    /// Its place in the channel, from 1.
    #[prost(uint64, tag = "1")]
    pub(crate) sequence: u64,
    /// The channel.
    #[prost(string, tag = "2")]
    pub(crate) subject: String,
    /// As in the `PubMsg`.
    #[prost(string, tag = "3")]
    pub(crate) reply: String,
    /// The payload.
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) data: Bytes,
    /// When it was stored, in nanoseconds since 1970. Never goes back within a channel.
    #[prost(int64, tag = "5")]
    pub(crate) timestamp: i64,
    /// It has been sent before.
    #[prost(bool, tag = "6")]
    pub(crate) redelivered: bool,
    /// How often it has been sent before.
    #[prost(uint32, tag = "7")]
    pub(crate) redelivery_count: u32,
    /// IEEE CRC-32 of the payload; 0 if there is none.
    #[prost(uint32, tag = "10")]
    pub(crate) crc32: u32,
}

/// A subscriber acknowledges one message. There is no answer.
#[cfg(test)]
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub(crate) struct Ack {
    /// The channel.
    #[prost(string, tag = "1")]
    pub(crate) subject: String,
    /// The message's place in it.
    #[prost(uint64, tag = "2")]
    pub(crate) sequence: u64,
}

/// A client wants to be known.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub(crate) struct ConnectRequest {
    /// The client's id: letters, digits, `-` and `_`.
    #[prost(string, tag = "1")]
    pub(crate) client_id: String,
    /// The subject on which the client answers heartbeats, not empty.
    #[prost(string, tag = "2")]
    pub(crate) heartbeat_inbox: String,
    /// What the client understands: 1 if it has a connection id and sends pings, 0 before that.
    #[prost(int32, tag = "3")]
    pub(crate) protocol: i32,
    /// The connection's id, another one for each connection.
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) conn_id: Bytes,
    /// Seconds between the client's pings.
    #[prost(int32, tag = "5")]
    pub(crate) ping_interval: i32,
    /// After so many pings without an answer the client gives up.
    #[prost(int32, tag = "6")]
    pub(crate) ping_max_out: i32,
}

/// The answer to a `ConnectRequest`. If there is an error, nothing else is set.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub(crate) struct ConnectResponse {
    /// What the channel is put behind, after a dot, to publish.
    #[prost(string, tag = "1")]
    pub(crate) pub_prefix: String,
    /// Subject for `SubscriptionRequest`.
    #[prost(string, tag = "2")]
    pub(crate) sub_requests: String,
    /// Subject for `UnsubscribeRequest` that ends a subscription for good.
    #[prost(string, tag = "3")]
    pub(crate) unsub_requests: String,
    /// Subject for `CloseRequest`.
    #[prost(string, tag = "4")]
    pub(crate) close_requests: String,
    /// Why the client is not connected; empty if it is.
    #[prost(string, tag = "5")]
    pub(crate) error: String,
    /// Subject for `UnsubscribeRequest` that leaves a durable subscription behind.
    #[prost(string, tag = "6")]
    pub(crate) sub_close_requests: String,
    /// Subject for `Ping`; empty for clients of protocol 0.
    #[prost(string, tag = "7")]
    pub(crate) ping_requests: String,
    /// Seconds between the client's pings; 0 for clients of protocol 0.
    #[prost(int32, tag = "8")]
    pub(crate) ping_interval: i32,
    /// As in the `ConnectRequest`; 0 for clients of protocol 0.
    #[prost(int32, tag = "9")]
    pub(crate) ping_max_out: i32,
    /// What the service understands: 1.
    #[prost(int32, tag = "10")]
    pub(crate) protocol: i32,
    /// Not used.
    #[prost(string, tag = "100")]
    pub(crate) public_key: String,
}

/// A client asks whether its connection still counts.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub(crate) struct Ping {
    /// The connection's id.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) conn_id: Bytes,
}

/// The answer to a `Ping`.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub(crate) struct PingResponse {
    /// Why the connection does not count any more; empty if it does.
    #[prost(string, tag = "1")]
    pub(crate) error: String,
}

/// One server says something to others.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub(crate) struct CtrlMsg {
    /// What it is about.
    #[prost(int32, tag = "1")]
    pub(crate) msg_type: i32,
    /// What is said.
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) data: Bytes,
}

/// A client subscribes to a channel.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub(crate) struct SubscriptionRequest {
    /// The client's id.
    #[prost(string, tag = "1")]
    pub(crate) client_id: String,
    /// The channel.
    #[prost(string, tag = "2")]
    pub(crate) subject: String,
    /// The queue group; empty if there is none.
    #[prost(string, tag = "3")]
    pub(crate) q_group: String,
    /// Where messages go.
    #[prost(string, tag = "4")]
    pub(crate) inbox: String,
    /// Messages that may wait for their acknowledgement, at least 1.
    #[prost(int32, tag = "5")]
    pub(crate) max_in_flight: i32,
    /// Seconds until a message without acknowledgement is sent again, at least 1.
    #[prost(int32, tag = "6")]
    pub(crate) ack_wait_in_secs: i32,
    /// The name under which the subscription outlives its client; empty if it does not.
    #[prost(string, tag = "7")]
    pub(crate) durable_name: String,
    /// Where the subscription begins if it is new.
    #[prost(enumeration = "StartPosition", tag = "10")]
    pub(crate) start_position: i32,
    /// For `SequenceStart`.
    #[prost(uint64, tag = "11")]
    pub(crate) start_sequence: u64,
    /// For `TimeDeltaStart`: nanoseconds before now.
    #[prost(int64, tag = "12")]
    pub(crate) start_time_delta: i64,
}

/// The answer to a `SubscriptionRequest`, and to an `UnsubscribeRequest`.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub(crate) struct SubscriptionResponse {
    /// Subject for `Ack`.
    #[prost(string, tag = "2")]
    pub(crate) ack_inbox: String,
    /// What is wrong with the request; empty if nothing is.
    #[prost(string, tag = "3")]
    pub(crate) error: String,
}

/// A client ends a subscription, for good or until it is resumed: the subject tells.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub(crate) struct UnsubscribeRequest {
    /// The client's id.
    #[prost(string, tag = "1")]
    pub(crate) client_id: String,
    /// The channel.
    #[prost(string, tag = "2")]
    pub(crate) subject: String,
    /// The subscription's ack inbox, or the inbox that messages go to.
    #[prost(string, tag = "3")]
    pub(crate) inbox: String,
    /// Not looked at.
    #[prost(string, tag = "4")]
    pub(crate) durable_name: String,
}

/// A client leaves.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub(crate) struct CloseRequest {
    /// The client's id.
    #[prost(string, tag = "1")]
    pub(crate) client_id: String,
}

/// The answer to a `CloseRequest`.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub(crate) struct CloseResponse {
    /// What is wrong with the request; empty if nothing is.
    #[prost(string, tag = "1")]
    pub(crate) error: String,
}

/// Where a new subscription begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub(crate) enum StartPosition {
    /// With the next message that is stored.
    NewOnly = 0,
    /// With the last message that has been stored.
    LastReceived = 1,
    /// With the first message that is not older than `start_time_delta`.
    TimeDeltaStart = 2,
    /// With `start_sequence`.
    SequenceStart = 3,
    /// With the first message that is there.
    First = 4,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fmt::Debug;

    use super::*;

    /// `proto/streaming.proto` has the same messages, fields, types and numbers.
    #[test]
    fn the_proto_file_agrees() {
        let (mut scope, mut published) = ("", BTreeSet::new());
        for line in include_str!("../../../proto/streaming.proto").lines() {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["message" | "enum", name, "{"] => scope = name,
                [kind, name, "=", number] => {
                    published.insert((scope, name, kind, number.trim_end_matches(';')));
                }
                [name, "=", number] if !scope.is_empty() => {
                    published.insert((scope, name, "", number.trim_end_matches(';')));
                }
                _ => {}
            }
        }

        let (mut scope, mut kind, mut number, mut derived) = ("", "", "", BTreeSet::new());
        let source = include_str!("pb.rs").split("mod tests {").next().expect("there is a first part");
        for line in source.lines() {
            let line = line.trim().trim_start_matches("pub(crate) ").trim_start_matches("pub ");
            if let Some(head) = line.strip_prefix("struct ").or_else(|| line.strip_prefix("enum ")) {
                scope = head.trim_end_matches(" {");
            } else if let Some(attribute) = line.strip_prefix("#[prost(") {
                let (type_name, tag) = attribute.split_once(", tag = ").expect("each field has a number");
                kind = type_name.strip_prefix("enumeration = ").unwrap_or(type_name);
                kind = kind.split(" = ").next().unwrap_or(kind).trim_matches('"');
                number = tag.trim_matches(|c: char| !c.is_ascii_digit());
            } else if let Some((name, _)) = line.split_once(": ").filter(|(name, _)| !name.contains(' ')) {
                derived.insert((scope, name, kind, number));
            } else if let Some((name, value)) = line.trim_end_matches(',').split_once(" = ") {
                derived.insert((scope, name, "", value));
            }
        }
        assert_eq!(published, derived);
        assert!(published.len() > 50, "{published:?}");
    }

    /// `message` is what stands on the wire as `bytes`, also with fields that nobody knows.
    fn check<M: Message + Default + PartialEq + Debug>(message: &M, bytes: &[u8]) {
        assert_eq!(message.encode_to_vec(), bytes, "{message:?}");
        assert_eq!(M::decode(bytes).as_ref(), Ok(message));
        // Fields 2047 (varint), 2046 (8 bytes), 2045 (length-delimited) and 2044 (4 bytes).
        let unknown = b"\xf8\x7f\x96\x01\xf1\x7f12345678\xea\x7f\x02ab\xe5\x7f1234";
        assert_eq!(M::decode([unknown, bytes, unknown].concat().as_slice()).as_ref(), Ok(message));
        if let Some(torn) = bytes.len().checked_sub(1) {
            assert!(M::decode(&bytes[..torn]).is_err(), "{message:?}");
        }
    }

    /// Every field of every message has the number and the form of the protocol.
    #[test]
    fn bytes_on_the_wire() {
        check(
            &PubMsg {
                client_id: "me".into(),
                guid: "g1".into(),
                subject: "foo".into(),
                reply: "r".into(),
                data: Bytes::from_static(b"hi\xff"),
                conn_id: Bytes::from_static(b"c\0"),
                sha256: Bytes::from_static(b"\x01"),
            },
            b"\x0a\x02me\x12\x02g1\x1a\x03foo\x22\x01r\x2a\x03hi\xff\x32\x02c\0\x52\x01\x01",
        );
        check(&PubAck { guid: "g1".into(), error: "no".into() }, b"\x0a\x02g1\x12\x02no");
        check(
            &MsgProto {
                sequence: 300,
                subject: "foo".into(),
                reply: "r".into(),
                data: Bytes::from_static(b"hi"),
                timestamp: 1_600_000_000_000_000_000,
                redelivered: true,
                redelivery_count: 2,
                crc32: 0xffff_ffff,
            },
            b"\x08\xac\x02\x12\x03foo\x1a\x01r\x22\x02hi\x28\x80\x80\x80\xc5\xdd\xf0\x95\x9a\x16\x30\x01\x38\x02\
              \x50\xff\xff\xff\xff\x0f",
        );
        check(&Ack { subject: "foo".into(), sequence: 1 }, b"\x0a\x03foo\x10\x01");
        check(
            &ConnectRequest {
                client_id: "me".into(),
                heartbeat_inbox: "hb".into(),
                protocol: 1,
                conn_id: Bytes::from_static(b"c"),
                ping_interval: 5,
                ping_max_out: 88,
            },
            b"\x0a\x02me\x12\x02hb\x18\x01\x22\x01c\x28\x05\x30\x58",
        );
        check(
            &ConnectResponse {
                pub_prefix: "p".into(),
                sub_requests: "s".into(),
                unsub_requests: "u".into(),
                close_requests: "c".into(),
                error: "e".into(),
                sub_close_requests: "sc".into(),
                ping_requests: "pi".into(),
                ping_interval: 5,
                ping_max_out: 88,
                protocol: 1,
                public_key: "k".into(),
            },
            b"\x0a\x01p\x12\x01s\x1a\x01u\x22\x01c\x2a\x01e\x32\x02sc\x3a\x02pi\x40\x05\x48\x58\x50\x01\xa2\x06\x01k",
        );
        check(&Ping { conn_id: Bytes::from_static(b"c") }, b"\x0a\x01c");
        check(&PingResponse { error: "no".into() }, b"\x0a\x02no");
        check(
            &SubscriptionRequest {
                client_id: "me".into(),
                subject: "foo".into(),
                q_group: "q".into(),
                inbox: "in".into(),
                max_in_flight: 1024,
                ack_wait_in_secs: 30,
                durable_name: "d".into(),
                start_position: StartPosition::TimeDeltaStart.into(),
                start_sequence: 7,
                start_time_delta: -1,
            },
            b"\x0a\x02me\x12\x03foo\x1a\x01q\x22\x02in\x28\x80\x08\x30\x1e\x3a\x01d\x50\x02\x58\x07\
              \x60\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
        );
        check(&SubscriptionResponse { ack_inbox: "a".into(), error: "e".into() }, b"\x12\x01a\x1a\x01e");
        check(
            &UnsubscribeRequest {
                client_id: "me".into(),
                subject: "foo".into(),
                inbox: "in".into(),
                durable_name: "d".into(),
            },
            b"\x0a\x02me\x12\x03foo\x1a\x02in\x22\x01d",
        );
        check(&CloseRequest { client_id: "me".into() }, b"\x0a\x02me");
        check(&CloseResponse { error: "no".into() }, b"\x0a\x02no");
    }

    /// What says nothing is nothing: an answer without an error, and any message with defaults only.
    #[test]
    fn success_is_zero_bytes_long() {
        check(&PingResponse::default(), b"");
        check(&CloseResponse::default(), b"");
        check(&SubscriptionResponse::default(), b"");
        check(&PubMsg::default(), b"");
        check(&MsgProto::default(), b"");
        check(&SubscriptionRequest::default(), b"");
    }

    #[test]
    fn start_positions() {
        let all = [
            StartPosition::NewOnly,
            StartPosition::LastReceived,
            StartPosition::TimeDeltaStart,
            StartPosition::SequenceStart,
            StartPosition::First,
        ];
        for (number, position) in (0..).zip(all) {
            assert_eq!(StartPosition::try_from(number), Ok(position));
        }
        // An unknown one is for the service to refuse, so it has to arrive.
        let request = SubscriptionRequest::decode(&b"\x50\x09"[..]).unwrap();
        assert_eq!(request.start_position, 9);
        assert!(StartPosition::try_from(request.start_position).is_err());
    }

    /// A payload is a part of the buffer that it came in.
    #[test]
    fn payloads_are_not_copied() {
        let wire = Bytes::from_static(b"\x12\x02g1\x2a\x05hello");
        let message = PubMsg::decode(wire.clone()).unwrap();
        assert_eq!(message.data, "hello");
        assert_eq!(message.data.as_ptr(), wire[6..].as_ptr());
    }

    /// What is no message, or has text that is no text, is refused.
    #[test]
    fn other_bytes_do_not_decode() {
        for bytes in [&b"\x0a\x05a"[..], b"\x0a", b"\x07", b"\x0a\x01\xff", b"\x08\x01", b"\x00", b"hello"] {
            assert!(PubMsg::decode(bytes).is_err(), "{bytes:?}");
        }
    }
}
