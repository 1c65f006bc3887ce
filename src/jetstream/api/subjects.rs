//! Subjects of requests, of acknowledgements and of flow control.

use smallvec::SmallVec;

use crate::base::clock::Time;
use crate::base::scan::count_byte;
use crate::base::server_id::name_hash;
use crate::base::subject::tokens;

/// Begins the subjects of requests.
pub(crate) const API: &[u8] = b"$JS.API.";
/// What clients ask to find out whether they may use JetStream.
pub(crate) const ACCOUNT_INFO: &[u8] = b"$JS.API.INFO";
/// Begins the subjects of acknowledgements.
pub(crate) const ACK: &[u8] = b"$JS.ACK.";
/// Begins the subjects of answers to flow control.
pub(crate) const FLOW_CONTROL: &[u8] = b"$JS.FC.";
/// The type of the answer to a request that creates or updates a consumer.
pub(crate) const CONSUMER_CREATED: &str = "consumer_create_response";

/// What a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Call<'a> {
    AccountInfo,
    StreamNames,
    StreamList,
    CreateStream(&'a str),
    UpdateStream(&'a str),
    DeleteStream(&'a str),
    /// A stream is to be sent.
    SnapshotStream(&'a str),
    /// A stream is to be made from what was sent.
    RestoreStream(&'a str),
    StreamInfo(&'a str),
    PurgeStream(&'a str),
    GetMessage(&'a str),
    DeleteMessage(&'a str),
    /// The last message of a subject, or what the body says if that is empty.
    DirectGet {
        stream: &'a str,
        subject: &'a [u8],
    },
    /// With a name or without, and perhaps with a filter.
    CreateConsumer {
        stream: &'a str,
        name: Option<&'a str>,
        filter: &'a [u8],
    },
    /// As old clients do.
    CreateDurable {
        stream: &'a str,
        name: &'a str,
    },
    ConsumerNames(&'a str),
    ConsumerList(&'a str),
    ConsumerInfo {
        stream: &'a str,
        name: &'a str,
    },
    DeleteConsumer {
        stream: &'a str,
        name: &'a str,
    },
    ResetConsumer {
        stream: &'a str,
        name: &'a str,
    },
    /// A consumer is to rest, or to go on.
    PauseConsumer {
        stream: &'a str,
        name: &'a str,
    },
    /// A priority group of a consumer is to choose another client.
    UnpinConsumer {
        stream: &'a str,
        name: &'a str,
    },
    /// Messages for a pull consumer.
    Next {
        stream: &'a str,
        name: &'a str,
    },
    /// Another replica is to lead a stream, and with it this consumer.
    StepDown {
        stream: &'a str,
        consumer: Option<&'a str>,
    },
    /// The servers of a stream in a cluster are to change.
    Peers {
        action: PeerAction,
        stream: &'a str,
    },
}

/// What is to happen to the servers of a stream, or of one of its consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerAction {
    Remove,
    Evacuate,
    CancelMove,
    RemoveOfConsumer,
    EvacuateOfConsumer,
}

impl<'a> Call<'a> {
    /// `None` for what is no request: nobody answers.
    pub(crate) fn parse(subject: &'a [u8]) -> Option<Self> {
        let call = subject.strip_prefix(API)?;
        let text = |token: &'a [u8]| std::str::from_utf8(token).ok().filter(|text| !text.is_empty());
        let behind = |tokens: &[&[u8]]| {
            let length = tokens.iter().map(|token| token.len() + 1).sum::<usize>();
            call.get(length..).unwrap_or_default()
        };
        let peers = |action, stream| Some(Self::Peers { action, stream: text(stream)? });
        let tokens = tokens(call).collect::<SmallVec<[&[u8]; 8]>>();
        Some(match tokens[..] {
            [b"INFO"] => Self::AccountInfo,
            [b"STREAM", b"NAMES"] => Self::StreamNames,
            [b"STREAM", b"LIST"] => Self::StreamList,
            [b"STREAM", b"CREATE", name] => Self::CreateStream(text(name)?),
            [b"STREAM", b"UPDATE", name] => Self::UpdateStream(text(name)?),
            [b"STREAM", b"DELETE", name] => Self::DeleteStream(text(name)?),
            [b"STREAM", b"SNAPSHOT", name] => Self::SnapshotStream(text(name)?),
            [b"STREAM", b"RESTORE", name] => Self::RestoreStream(text(name)?),
            [b"STREAM", b"INFO", name] => Self::StreamInfo(text(name)?),
            [b"STREAM", b"PURGE", name] => Self::PurgeStream(text(name)?),
            [b"STREAM", b"MSG", b"GET", name] => Self::GetMessage(text(name)?),
            [b"STREAM", b"MSG", b"DELETE", name] => Self::DeleteMessage(text(name)?),
            [b"STREAM", b"LEADER", b"STEPDOWN", name] => Self::StepDown { stream: text(name)?, consumer: None },
            [b"STREAM", b"PEER", b"REMOVE", stream] => peers(PeerAction::Remove, stream)?,
            [b"STREAM", b"PEER", b"EVACUATE", stream] => peers(PeerAction::Evacuate, stream)?,
            [b"STREAM", b"CANCEL_MOVE", stream] => peers(PeerAction::CancelMove, stream)?,
            [b"DIRECT", b"GET", name, ..] => Self::DirectGet { stream: text(name)?, subject: behind(&tokens[..3]) },
            [b"CONSUMER", b"MSG", b"NEXT", stream, ..] => {
                // No consumer has a name with dots, or none: whoever asks for such a one hears that nobody is there.
                let name = std::str::from_utf8(behind(&tokens[..4])).ok()?;
                Self::Next { stream: text(stream)?, name }
            }
            [b"CONSUMER", b"DURABLE", b"CREATE", stream, name] => {
                Self::CreateDurable { stream: text(stream)?, name: text(name)? }
            }
            [b"CONSUMER", b"LEADER", b"STEPDOWN", stream, name] => {
                Self::StepDown { stream: text(stream)?, consumer: Some(text(name)?) }
            }
            [b"CONSUMER", b"PEER", b"REMOVE", stream, _] => peers(PeerAction::RemoveOfConsumer, stream)?,
            [b"CONSUMER", b"PEER", b"EVACUATE", stream, _] => peers(PeerAction::EvacuateOfConsumer, stream)?,
            [b"CONSUMER", b"CREATE", stream] => Self::CreateConsumer { stream: text(stream)?, name: None, filter: b"" },
            [b"CONSUMER", b"CREATE", stream, name, ..] => {
                Self::CreateConsumer { stream: text(stream)?, name: Some(text(name)?), filter: behind(&tokens[..4]) }
            }
            [b"CONSUMER", b"NAMES", stream] => Self::ConsumerNames(text(stream)?),
            [b"CONSUMER", b"LIST", stream] => Self::ConsumerList(text(stream)?),
            [b"CONSUMER", b"INFO", stream, name] => Self::ConsumerInfo { stream: text(stream)?, name: text(name)? },
            [b"CONSUMER", b"DELETE", stream, name] => Self::DeleteConsumer { stream: text(stream)?, name: text(name)? },
            [b"CONSUMER", b"RESET", stream, name] => Self::ResetConsumer { stream: text(stream)?, name: text(name)? },
            [b"CONSUMER", b"PAUSE", stream, name] => Self::PauseConsumer { stream: text(stream)?, name: text(name)? },
            [b"CONSUMER", b"UNPIN", stream, name] => Self::UnpinConsumer { stream: text(stream)?, name: text(name)? },
            _ => return None,
        })
    }

    /// The stream whose home answers; `None` for what the catalog does.
    pub(crate) fn at_home_of(&self) -> Option<&'a str> {
        match *self {
            Self::AccountInfo
            | Self::StreamNames
            | Self::StreamList
            | Self::CreateStream(_)
            | Self::UpdateStream(_)
            | Self::DeleteStream(_)
            | Self::RestoreStream(_)
            | Self::Peers { .. } => None,
            Self::StreamInfo(stream)
            | Self::PurgeStream(stream)
            | Self::GetMessage(stream)
            | Self::DeleteMessage(stream)
            | Self::ConsumerNames(stream)
            | Self::ConsumerList(stream)
            | Self::DirectGet { stream, .. }
            | Self::CreateConsumer { stream, .. }
            | Self::CreateDurable { stream, .. }
            | Self::ConsumerInfo { stream, .. }
            | Self::DeleteConsumer { stream, .. }
            | Self::ResetConsumer { stream, .. }
            | Self::PauseConsumer { stream, .. }
            | Self::UnpinConsumer { stream, .. }
            | Self::SnapshotStream(stream)
            | Self::StepDown { stream, .. }
            | Self::Next { stream, .. } => Some(stream),
        }
    }

    /// The consumer that it needs, or creates by name.
    pub(crate) fn consumer(&self) -> Option<&'a str> {
        match *self {
            Self::ConsumerInfo { name, .. }
            | Self::DeleteConsumer { name, .. }
            | Self::ResetConsumer { name, .. }
            | Self::PauseConsumer { name, .. }
            | Self::UnpinConsumer { name, .. }
            | Self::CreateDurable { name, .. }
            | Self::Next { name, .. } => Some(name),
            Self::CreateConsumer { name, .. } => name,
            _ => None,
        }
    }

    /// Whether it is answered with messages or a status, and not with a document.
    pub(crate) fn is_for_messages(&self) -> bool {
        matches!(self, Self::Next { .. } | Self::DirectGet { .. })
    }

    /// Whether it reaches all servers of a cluster, and may change a stream, a consumer or a leader.
    pub(crate) fn is_change(&self) -> bool {
        match self {
            Self::AccountInfo
            | Self::StreamNames
            | Self::StreamList
            | Self::StreamInfo(_)
            | Self::SnapshotStream(_)
            | Self::GetMessage(_)
            | Self::DirectGet { .. }
            | Self::ConsumerNames(_)
            | Self::ConsumerList(_)
            | Self::ConsumerInfo { .. }
            | Self::Next { .. } => false,
            Self::CreateStream(_)
            | Self::UpdateStream(_)
            | Self::DeleteStream(_)
            | Self::RestoreStream(_)
            | Self::PurgeStream(_)
            | Self::DeleteMessage(_)
            | Self::CreateConsumer { .. }
            | Self::CreateDurable { .. }
            | Self::DeleteConsumer { .. }
            | Self::ResetConsumer { .. }
            | Self::PauseConsumer { .. }
            | Self::UnpinConsumer { .. }
            | Self::Peers { .. }
            | Self::StepDown { .. } => true,
        }
    }

    /// The stream that it names, if any.
    pub(crate) fn stream(&self) -> Option<&'a str> {
        match *self {
            Self::CreateStream(name)
            | Self::UpdateStream(name)
            | Self::DeleteStream(name)
            | Self::RestoreStream(name) => Some(name),
            _ => self.at_home_of(),
        }
    }

    /// The type of its answer, as far as that is JSON.
    pub(crate) fn answer_type(&self) -> &'static str {
        match self {
            Self::AccountInfo => "account_info_response",
            Self::StreamNames => "stream_names_response",
            Self::StreamList => "stream_list_response",
            Self::CreateStream(_) => "stream_create_response",
            Self::UpdateStream(_) => "stream_update_response",
            Self::DeleteStream(_) => "stream_delete_response",
            Self::StreamInfo(_) => "stream_info_response",
            Self::PurgeStream(_) => "stream_purge_response",
            Self::GetMessage(_) | Self::DirectGet { .. } | Self::Next { .. } => "stream_msg_get_response",
            Self::DeleteMessage(_) => "stream_msg_delete_response",
            Self::CreateConsumer { .. } | Self::CreateDurable { .. } => CONSUMER_CREATED,
            Self::ConsumerNames(_) => "consumer_names_response",
            Self::ConsumerList(_) => "consumer_list_response",
            Self::ConsumerInfo { .. } => "consumer_info_response",
            Self::DeleteConsumer { .. } => "consumer_delete_response",
            Self::ResetConsumer { .. } => "consumer_reset_response",
            Self::PauseConsumer { .. } => "consumer_pause_response",
            Self::UnpinConsumer { .. } => "consumer_unpin_response",
            Self::StepDown { consumer: None, .. } => "stream_leader_stepdown_response",
            Self::StepDown { .. } => "consumer_leader_stepdown_response",
            Self::Peers { action: PeerAction::Remove, .. } => "stream_remove_peer_response",
            Self::Peers { action: PeerAction::Evacuate, .. } => "stream_evacuate_peer_response",
            Self::Peers { action: PeerAction::CancelMove, .. } => "stream_cancel_move_response",
            Self::Peers { action: PeerAction::RemoveOfConsumer, .. } => "consumer_remove_peer_response",
            Self::Peers { action: PeerAction::EvacuateOfConsumer, .. } => "consumer_evacuate_peer_response",
            Self::SnapshotStream(_) => "stream_snapshot_response",
            Self::RestoreStream(_) => "stream_restore_response",
        }
    }
}

/// What an acknowledgement, or an answer to flow control, is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AckSubject<'a> {
    /// The domain and the hash of the account, which only the long form has.
    scope: Option<(&'a [u8], &'a [u8])>,
    pub(crate) stream: &'a [u8],
    pub(crate) consumer: &'a [u8],
    /// The message; 0 for flow control.
    pub(crate) seq: u64,
    /// What the subjects of all acknowledgements of the consumer begin with.
    pub(crate) head_bytes: usize,
}

impl<'a> AckSubject<'a> {
    /// `$JS.ACK.<stream>.<consumer>.<deliveries>.<sequence>.<delivery>.<time>.<pending>`, or the longer form with the
    /// domain and the hash of the account behind `ACK`.
    #[inline]
    pub(crate) fn parse(subject: &'a [u8]) -> Option<Self> {
        let (names, rest) = Self::names(subject.strip_prefix(ACK)?, 9)?;
        let head_bytes = subject.len() - rest.len();
        // The long form may have further tokens.
        let end = names.scope.and_then(|_| memchr::memchr_iter(b'.', rest).nth(4)).unwrap_or(rest.len());
        Some(Self { seq: Self::seq_behind_consumer(&rest[..end])?, head_bytes, ..names })
    }

    /// Reads the tokens behind the prefix up to the consumer, and returns the rest. The long form has at least so many.
    #[inline]
    fn names(mut rest: &'a [u8], long_tokens: usize) -> Option<(Self, &'a [u8])> {
        let mut scope = None;
        if memchr::memchr_iter(b'.', rest).nth(long_tokens - 2).is_some() {
            let (domain, behind_domain) = split(rest)?;
            let (account, behind_account) = split(behind_domain)?;
            (scope, rest) = (Some((domain, account)), behind_account);
        }
        let (stream, rest) = split(rest)?;
        let (consumer, rest) = split(rest)?;
        Some((Self { scope, stream, consumer, seq: 0, head_bytes: 0 }, rest))
    }

    /// Whether the subject addresses this domain and account. The long form has these two where the short form has
    /// stream and consumer, so without this check a permission for one consumer would reach all.
    pub(crate) fn is_addressed_to(&self, domain: Option<&str>, account: &str) -> bool {
        self.scope
            .is_none_or(|(named, hash)| named == domain.unwrap_or("_").as_bytes() && hash == name_hash::<8>(account))
    }

    /// The message, from the five tokens that follow the name of the consumer.
    #[inline]
    pub(crate) fn seq_behind_consumer(rest: &[u8]) -> Option<u64> {
        let (_deliveries, rest) = split_number(rest)?;
        let (seq, rest) = split_number(rest)?;
        (count_byte(rest, b'.') == 2).then_some(seq)
    }

    /// The time of the message, from the same tokens.
    pub(crate) fn time_behind_consumer(rest: &[u8]) -> Option<Time> {
        number(rest.split(|byte| *byte == b'.').nth(3)?)?.try_into().ok()
    }

    /// `$JS.FC.<stream>.<consumer>.<token>`, or its longer form.
    pub(crate) fn parse_flow_control(subject: &'a [u8]) -> Option<Self> {
        Some(Self::names(subject.strip_prefix(FLOW_CONTROL)?, 5)?.0)
    }
}

/// What the subject of an acknowledgement tells of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AckNumbers {
    /// The message.
    pub(crate) seq: u64,
    /// The number of the delivery.
    pub(crate) delivery: u64,
    /// When the message was stored.
    pub(crate) time: Time,
    /// Messages that are still to come.
    pub(crate) pending: u64,
}

impl AckNumbers {
    pub(crate) fn parse(subject: &[u8], ack: &AckSubject<'_>) -> Option<Self> {
        let (_, rest) = split(&subject[ack.head_bytes..])?;
        let mut tokens = rest.split(|byte| *byte == b'.').map(number);
        let mut next = || tokens.next().flatten();
        let (seq, delivery, time, pending) = (next()?, next()?, next()?, next()?);
        Some(Self { seq, delivery, time: Time::try_from(time).ok()?, pending })
    }
}

#[inline]
fn split(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = memchr::memchr(b'.', text)?;
    Some((&text[..at], &text[at + 1..]))
}

/// The first token as a [`number`], and what follows its dot.
#[inline]
fn split_number(text: &[u8]) -> Option<(u64, &[u8])> {
    /// So many cannot overflow.
    const DIGITS_MAX: usize = 19;
    let (mut sum, mut digits) = (0_u64, 0);
    while let Some(digit @ 0..=9) = text.get(digits).map(|byte| byte.wrapping_sub(b'0')) {
        (sum, digits) = (sum.wrapping_mul(10).wrapping_add(digit.into()), digits + 1);
    }
    let rest = text[digits..].strip_prefix(b".")?;
    Some((if (1..=DIGITS_MAX).contains(&digits) { sum } else { number(&text[..digits])? }, rest))
}

/// A number of digits alone.
#[inline]
pub(crate) fn number(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() {
        return None;
    }
    digits.iter().try_fold(0_u64, |sum, byte| {
        let digit = byte.checked_sub(b'0').filter(|digit| *digit <= 9)?;
        sum.checked_mul(10)?.checked_add(digit.into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_five_tokens_that_begin_with_two_numbers_name_a_message() {
        let seq = |rest: &str| AckSubject::seq_behind_consumer(rest.as_bytes());
        assert_eq!(seq("1.27.3.1798953854000000000.0"), Some(27));
        assert_eq!(seq("1.18446744073709551615.3.4.5"), Some(u64::MAX));
        for wrong in ["1.18446744073709551616.3.4.5", "1.2.3.4", "1.2.3.4.5.6.7", "1..3.4.5", "x.2.3.4.5", "1.2x.3.4.5"]
        {
            assert_eq!(seq(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn calls() {
        let cases = [
            ("$JS.API.INFO", Some(Call::AccountInfo)),
            ("$JS.API.STREAM.CREATE.A", Some(Call::CreateStream("A"))),
            ("$JS.API.STREAM.MSG.GET.A", Some(Call::GetMessage("A"))),
            ("$JS.API.DIRECT.GET.A", Some(Call::DirectGet { stream: "A", subject: b"" })),
            ("$JS.API.DIRECT.GET.A.b.c.d", Some(Call::DirectGet { stream: "A", subject: b"b.c.d" })),
            ("$JS.API.CONSUMER.CREATE.A", Some(Call::CreateConsumer { stream: "A", name: None, filter: b"" })),
            ("$JS.API.CONSUMER.CREATE.A.C", Some(Call::CreateConsumer { stream: "A", name: Some("C"), filter: b"" })),
            (
                "$JS.API.CONSUMER.CREATE.A.C.x.>",
                Some(Call::CreateConsumer { stream: "A", name: Some("C"), filter: b"x.>" }),
            ),
            ("$JS.API.CONSUMER.DURABLE.CREATE.A.C", Some(Call::CreateDurable { stream: "A", name: "C" })),
            ("$JS.API.CONSUMER.PAUSE.A.C", Some(Call::PauseConsumer { stream: "A", name: "C" })),
            ("$JS.API.CONSUMER.MSG.NEXT.A.C", Some(Call::Next { stream: "A", name: "C" })),
            ("$JS.API.CONSUMER.MSG.NEXT.A.C.D", Some(Call::Next { stream: "A", name: "C.D" })),
            ("$JS.API.CONSUMER.MSG.NEXT.A", Some(Call::Next { stream: "A", name: "" })),
            ("$JS.API.CONSUMER.DURABLE.CREATE.A", None),
            ("$JS.API.CONSUMER.INFO.A.C.D", None),
            ("$JS.API.STREAM.MSG.GET.A.B", None),
            ("$JS.API.STREAM.LEADER.STEPDOWN.A", Some(Call::StepDown { stream: "A", consumer: None })),
            ("$JS.API.STREAM.BOGUS.A", None),
            ("$JS.API.STREAM.CREATE", None),
            ("$JS.API", None),
        ];
        for (subject, expected) in cases {
            assert_eq!(Call::parse(subject.as_bytes()), expected, "{subject}");
        }
    }

    #[test]
    fn acknowledgements() {
        let expected =
            |scope, head_bytes| Some(AckSubject { scope, stream: b"S", consumer: b"C", seq: 12, head_bytes });
        assert_eq!(AckSubject::parse(b"$JS.ACK.S.C.1.12.3.1795411629655506642.0"), expected(None, 12));
        let scope = Some((&b"_"[..], &b"NUmM6cRx"[..]));
        assert_eq!(AckSubject::parse(b"$JS.ACK._.NUmM6cRx.S.C.1.12.3.1795411629655506642.0"), expected(scope, 23));
        assert_eq!(AckSubject::parse(b"$JS.ACK._.NUmM6cRx.S.C.1.12.3.1795411629655506642.0.more"), expected(scope, 23));
        for subject in [
            "$JS.ACK.S.C.1.2.3",
            "$JS.ACK.S.C.1.2.3.4.5.6",
            "$JS.ACK.S.C.x.2.3.4.5",
            "$JS.ACK.S.C.1.x.3.4.5",
            "$JS.ACK",
            "foo",
        ] {
            assert_eq!(AckSubject::parse(subject.as_bytes()), None, "{subject}");
        }
        let flow_control = AckSubject::parse_flow_control(b"$JS.FC.S.C.AbCd").unwrap();
        assert_eq!((flow_control.stream, flow_control.consumer), (&b"S"[..], &b"C"[..]));
    }
}
