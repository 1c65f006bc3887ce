//! Messages between the instances of JetStream, which the shards relay.

use std::num::NonZeroU64;

use super::audit::Described;
use super::catalog::{Abandoned, CATALOG, ChannelNews, Command};
use super::cluster::{Claim, HomeReport, Membership, Mirror, NumberChange, RouteProgress};
use super::uncommitted::Change;
use crate::auth::AccountNo;
use crate::base::server_id::ServerId;
use crate::shard::routing::request_ids::RequestId;
use crate::shard::service::{LeaderChange, Outbox, PausedSubjects, ReturnPath, Source};

/// Their first byte is not below this: NATS Streaming has the others.
pub(crate) const KINDS: u8 = 64;
const REQUEST: u8 = KINDS;
const ACK: u8 = KINDS + 1;
const DESCRIBED: u8 = KINDS + 2;
const ANSWERED: u8 = KINDS + 3;
const ORPHAN: u8 = KINDS + 4;
const FOR_ORIGIN: u8 = KINDS + 5;
const PURGE_REQUEST: u8 = KINDS + 6;
const PURGE: u8 = KINDS + 7;
const UNLED: u8 = KINDS + 8;
const FRAME: u8 = KINDS + 9;
const FOR_FOLLOWER: u8 = KINDS + 10;
const AUDIT: u8 = KINDS + 11;
const FOR_OTHER_PARTS: u8 = KINDS + 12;
const JSON: u8 = KINDS + 13;

/// What all shards hear of a group that changes its leader.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub(super) enum HandoverNews {
    /// Its clients are to wait. Each shard confirms that.
    Pause(Box<PausedSubjects>),
    /// Each shard is to confirm it again.
    Sync,
    /// All servers have done so for this one.
    Synced,
    /// Its stream has got these subjects. Told of every stream: a server that forwards may have no replica any more.
    Subjects(Vec<String>),
    /// The clients go on: because the change `is_over`, or because it takes too long.
    Resume { is_over: bool },
}

/// A message as a client has sent it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Passed<'a> {
    pub(super) account: AccountNo,
    pub(super) subject: &'a [u8],
    pub(super) reply: &'a [u8],
    /// For a request from another account, its [`ReturnPath`] as JSON; otherwise empty.
    pub(super) path: &'a [u8],
    /// For a request for a new stream or an info from behind a gateway, the name of that cluster; otherwise empty.
    pub(super) cluster: &'a [u8],
    pub(super) headers: &'a [u8],
    pub(super) payload: &'a [u8],
    pub(super) id: Option<RequestId>,
    /// `subject` is in its plain form, and the client has named the domain.
    pub(super) names_domain: bool,
}

/// A message from one instance to another. It travels as JSON, but for the variants that skip that and have a kind of their own.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub(super) enum RelayMessage<'a> {
    /// To whoever answers it: a request.
    #[serde(skip)]
    Request(Passed<'a>),
    /// To the catalog: a request for a message of a stream that is not there. A mirror may have it.
    #[serde(skip)]
    Orphan(Passed<'a>),
    /// To the home of that mirror.
    #[serde(skip)]
    ForOrigin { mirror: &'a str, passed: Passed<'a> },
    /// To the home of the stream with this number: a direct get that no leader answers.
    #[serde(skip)]
    ForFollower { number: u64, passed: Passed<'a> },
    /// To a stream's home: an acknowledgement, or an answer to flow control.
    #[serde(skip)]
    Ack(Passed<'a>),
    /// To a stream's home: what the catalog has decided, and the change that this is, if it is one.
    Command(Option<Change>, Box<Command>),
    /// To the catalog: a home has committed a change.
    Committed(Change),
    /// To the catalog: nothing comes of a new stream.
    Abandoned(Box<Abandoned>),
    /// To the catalog: a channel of NATS Streaming has come or gone.
    Channel(Box<ChannelNews>),
    /// To whoever audits a request: the answer.
    #[serde(skip)]
    Answered { number: u64, answer: &'a [u8] },
    /// To the same shard, or in a cluster to that of the catalog.
    #[serde(skip)]
    Audit(Described),
    /// To the catalog: a request to purge an account.
    #[serde(skip)]
    PurgeRequest(Passed<'a>),
    /// To all: delete the streams of that account.
    #[serde(skip)]
    Purge { number: u64, account: &'a str },
    /// To the catalog: a shard has flushed that.
    Purged { number: u64 },
    /// To the catalog: a part of a list.
    #[serde(skip)]
    Described { gather: u64, index: u32, info: &'a [u8] },
    /// To the catalog's shard, in a cluster: a request that no home of this server answers.
    #[serde(skip)]
    Unled(Passed<'a>),
    /// To the catalog: a request that is not for this server, and may have to be bridged.
    #[serde(skip)]
    ForOtherParts(Passed<'a>),
    /// To the catalog's shard, in a cluster.
    Home(HomeReport),
    /// To all: the mode of the server or the names of the others have changed.
    Membership(Box<Membership>),
    /// To all: what a stream of the cluster has mirrored, and what it mirrors now.
    Mirror(Box<[Option<Mirror>; 2]>),
    /// To all.
    Number(NumberChange),
    /// To the catalog's shard, or the home of a stream that is handed over: what a server has sent to its JetStream.
    #[serde(skip)]
    Frame { from: ServerId, frame: &'a [u8] },
    /// To all: routes are to be sent a PING.
    FenceRaised,
    /// To all: a route has opened, passed a fence or closed.
    Route(RouteProgress),
    /// To all: other servers have taken up these requests.
    Claims(Vec<Claim>),
    /// To all, of the group with this number.
    Handover(u64, HandoverNews),
    /// To all: these streams have got a leader.
    ResumePulls(Vec<LeaderChange>),
}

impl<'a> RelayMessage<'a> {
    /// The account that it names by number, unless it answers what its receiver has said.
    pub(super) fn account(&self) -> Option<AccountNo> {
        match self {
            Self::Request(passed)
            | Self::Ack(passed)
            | Self::Orphan(passed)
            | Self::ForOrigin { passed, .. }
            | Self::ForFollower { passed, .. }
            | Self::PurgeRequest(passed)
            | Self::Unled(passed)
            | Self::ForOtherParts(passed) => Some(passed.account),
            Self::Command(_, command) => match &**command {
                Command::Assign { requester, .. } => requester.as_ref().map(|requester| requester.account),
                command => command.stream().map(|(account, _)| account),
            },
            _ => None,
        }
    }

    /// Sends it to all shards, in the name of the catalog's.
    pub(super) fn broadcast(&self, out: &mut Outbox) {
        out.relay(None, Source::of_service(CATALOG), |bytes| self.encode(bytes));
    }

    pub(super) fn send_to_catalog(&self, out: &mut Outbox) {
        out.relay(Some(CATALOG), Source::of_service(CATALOG), |bytes| self.encode(bytes));
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Request(passed) => passed.encode(REQUEST, out),
            Self::Ack(passed) => passed.encode(ACK, out),
            Self::Orphan(passed) => passed.encode(ORPHAN, out),
            Self::ForOrigin { mirror, passed } => {
                out.push(FOR_ORIGIN);
                out.extend_from_slice(&(mirror.len() as u32).to_le_bytes());
                out.extend_from_slice(mirror.as_bytes());
                passed.encode(REQUEST, out);
            }
            Self::ForFollower { number, passed } => {
                put_numbered(out, FOR_FOLLOWER, *number, b"");
                passed.encode(REQUEST, out);
            }
            Self::Answered { number, answer } => put_numbered(out, ANSWERED, *number, answer),
            Self::Frame { from, frame } => put_numbered(out, FRAME, from.get(), frame),
            Self::Audit(described) => put_json(out, AUDIT, described),
            Self::Unled(passed) => passed.encode(UNLED, out),
            Self::ForOtherParts(passed) => passed.encode(FOR_OTHER_PARTS, out),
            Self::PurgeRequest(passed) => passed.encode(PURGE_REQUEST, out),
            Self::Purge { number, account } => put_numbered(out, PURGE, *number, account.as_bytes()),
            Self::Described { gather, index, info } => {
                put_numbered(out, DESCRIBED, *gather, &index.to_le_bytes());
                out.extend_from_slice(info);
            }
            Self::Command(..)
            | Self::Committed(_)
            | Self::Abandoned(_)
            | Self::Channel(_)
            | Self::Purged { .. }
            | Self::Home(_)
            | Self::Membership(_)
            | Self::Mirror(_)
            | Self::Number(_)
            | Self::FenceRaised
            | Self::Route(_)
            | Self::Claims(_)
            | Self::Handover(..)
            | Self::ResumePulls(_) => put_json(out, JSON, self),
        }
    }

    /// `None` at bytes that [`RelayMessage::encode`] does not make.
    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (&kind, rest) = bytes.split_first()?;
        let numbered = || rest.split_first_chunk().map(|(number, rest)| (u64::from_le_bytes(*number), rest));
        Some(match kind {
            REQUEST => Self::Request(Passed::decode(rest)?),
            ACK => Self::Ack(Passed::decode(rest)?),
            ORPHAN => Self::Orphan(Passed::decode(rest)?),
            FOR_ORIGIN => {
                let (length, rest) = rest.split_first_chunk()?;
                let (mirror, passed) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
                let passed = Passed::decode(passed.strip_prefix(&[REQUEST])?)?;
                Self::ForOrigin { mirror: std::str::from_utf8(mirror).ok()?, passed }
            }
            FOR_FOLLOWER => {
                let (number, passed) = numbered()?;
                Self::ForFollower { number, passed: Passed::decode(passed.strip_prefix(&[REQUEST])?)? }
            }
            JSON => serde_json::from_slice(rest).ok()?,
            ANSWERED => {
                let (number, answer) = numbered()?;
                Self::Answered { number, answer }
            }
            FRAME => {
                let (from, frame) = numbered()?;
                Self::Frame { from: ServerId::new(from)?, frame }
            }
            AUDIT => {
                let mut values = serde_json::Deserializer::from_slice(rest).into_iter();
                let described = values.next()?.ok()?;
                let client = str::from_utf8(&rest[values.byte_offset()..]).ok()?.to_owned();
                Self::Audit(Described { client, ..described })
            }
            UNLED => Self::Unled(Passed::decode(rest)?),
            FOR_OTHER_PARTS => Self::ForOtherParts(Passed::decode(rest)?),
            PURGE_REQUEST => Self::PurgeRequest(Passed::decode(rest)?),
            PURGE => {
                let (number, account) = numbered()?;
                Self::Purge { number, account: std::str::from_utf8(account).ok()? }
            }
            DESCRIBED => {
                let (gather, rest) = numbered()?;
                let (index, info) = rest.split_first_chunk()?;
                Self::Described { gather, index: u32::from_le_bytes(*index), info }
            }
            _ => return None,
        })
    }
}

fn put_json(out: &mut Vec<u8>, kind: u8, value: &impl serde::Serialize) {
    out.push(kind);
    serde_json::to_writer(out, value).expect("plain strings and numbers always serialise");
}

fn put_numbered(out: &mut Vec<u8>, kind: u8, number: u64, rest: &[u8]) {
    out.push(kind);
    out.extend_from_slice(&number.to_le_bytes());
    out.extend_from_slice(rest);
}

impl<'a> Passed<'a> {
    pub(super) fn return_path(&self) -> Option<Box<ReturnPath>> {
        (!self.path.is_empty()).then(|| serde_json::from_slice(self.path).expect("a shard has encoded it"))
    }

    fn encode(&self, kind: u8, out: &mut Vec<u8>) {
        out.push(kind);
        out.extend_from_slice(&self.account.0.to_le_bytes());
        out.extend_from_slice(&self.id.map_or(0, |id| id.0.get()).to_le_bytes());
        out.push(self.names_domain.into());
        for part in [self.subject, self.reply, self.path, self.cluster, self.headers] {
            out.extend_from_slice(&(part.len() as u32).to_le_bytes());
            out.extend_from_slice(part);
        }
        out.extend_from_slice(self.payload);
    }

    fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (account, rest) = bytes.split_first_chunk()?;
        let (id, rest) = rest.split_first_chunk()?;
        let (names_domain, mut rest) = rest.split_first()?;
        let mut part = || {
            let (length, behind) = rest.split_first_chunk()?;
            let (part, behind) = behind.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            rest = behind;
            Some(part)
        };
        let (subject, reply, path, cluster, headers) = (part()?, part()?, part()?, part()?, part()?);
        let account = AccountNo(u32::from_le_bytes(*account));
        let id = NonZeroU64::new(u64::from_le_bytes(*id)).map(RequestId);
        Some(Self {
            account,
            subject,
            reply,
            path,
            cluster,
            headers,
            payload: rest,
            id,
            names_domain: *names_domain != 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_said_is_heard() {
        let passed = Passed {
            account: AccountNo(7),
            subject: b"a.b",
            reply: b"",
            path: b"{}",
            cluster: b"west",
            headers: b"NATS/1.0\r\n\r\n",
            payload: b"x",
            id: NonZeroU64::new(1 << 63).map(RequestId),
            names_domain: true,
        };
        let mut bytes = Vec::new();
        RelayMessage::Request(passed).encode(&mut bytes);
        assert!(matches!(RelayMessage::decode(&bytes), Some(RelayMessage::Request(heard)) if heard == passed));
        bytes.clear();
        RelayMessage::Described { gather: 1 << 40, index: 3, info: b"{}" }.encode(&mut bytes);
        let heard = RelayMessage::decode(&bytes);
        assert!(matches!(heard, Some(RelayMessage::Described { gather, index: 3, info: b"{}" }) if gather == 1 << 40));
        bytes.clear();
        RelayMessage::Handover(7, HandoverNews::Sync).encode(&mut bytes);
        assert!(matches!(RelayMessage::decode(&bytes), Some(RelayMessage::Handover(7, HandoverNews::Sync))));
        assert!(RelayMessage::decode(b"").is_none() && RelayMessage::decode(b"\x40\0").is_none());
    }
}
