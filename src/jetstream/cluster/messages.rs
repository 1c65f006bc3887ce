//! What the catalog's shards of two servers tell each other: JSON, in as many frames as it takes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::bridge_queues::{BridgeFrame, Lane};
use super::calendar::TimeMessage;
use super::claims::Fingerprint;
use super::directory::ServerRecord;
use super::founding::Standing;
use super::recovery::Verdict;
use super::{Assignment, Claim, PullChanges, definitions};
use crate::base::clock::Time;
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::jetstream::accounts::Figures;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::legacy::Legacy;
use crate::jetstream::relay::RelayMessage;
use crate::shard::service::{FRAME_BYTES_MAX, Outbox, RequestPath};
use crate::storage::replication::History;
use crate::storage::shared::{AssignmentVerdict, Identity};

/// The first byte of a frame: this, which is above those of replication, and the two flags.
const KIND: u8 = 64;
const FIRST: u8 = 1;
const LAST: u8 = 2;

/// The longest message. It holds the configuration of a stream, which was one message of a client, a few times over.
const MESSAGE_BYTES_MAX: usize = 256 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Message {
    /// The sender's link has come up. It wants a `Hello`, and complete `Claims`, `Leads` and `Usage`.
    Linked,
    /// To all, when it has changed.
    Hello(Box<Hello>),
    /// To all, in its place if only these accounts have got JetStream (`true`) or lost it.
    Accounts(BTreeMap<String, bool>),
    /// To all: streams for which the sender has begun and ceased to answer.
    Leads { is_complete: bool, gained: Vec<u64>, lost: Vec<u64> },
    /// To all: the bytes that the sender holds on disk and in memory, and accounts whose figures have changed.
    Usage { held: [i64; 2], accounts: Vec<(String, Figures)> },
    /// To all: the sender has taken up a request of which others may yet get a copy.
    Claim(Claim),
    /// To all: the sender has heard of these. They go no further, or forgotten ones would circle.
    Claims(Vec<Claim>),
    /// To a leader: this client of the sender has sent a request that is audited.
    Requester { request: Fingerprint, client: String },
    /// To all: the sender is about to [hand over](super::handovers) the group with this number.
    Pause(u64),
    /// To all: the same sender wants a [`Round::Sync`](super::handovers::Round::Sync).
    Sync(u64),
    /// Back to who has sent one of those.
    Paused(u64),
    /// To all: the sender is elected for this stream, and does not serve it yet.
    Opening(u64),
    /// From the leader of a stream to its servers.
    Pulls(PullChanges),
    /// From a former leader to a server whose link has come up.
    LeftPulls(PullChanges),
    /// To all: an operator has declared servers lost.
    Recover(Verdict),
    /// See [`super::bridge`].
    Bridge(Lane, BridgeFrame),
    /// See [`super::calendar`].
    Time(TimeMessage),
    /// To a stream's leader.
    Ask { ticket: u64, assignment: Box<Assignment>, question: Question },
    /// Back to who has asked: the description, or the answer for the client, and whether that has been sent to it.
    Answered { ticket: u64, answer: String, is_sent: bool },
    /// To the meta leader: the sender has flushed the deletion of these streams.
    Withdrawn(Vec<u64>),
    /// To the meta leader: the restore of this stream is committed, or has failed.
    RestoreEnded { number: u64, is_complete: bool },
    /// To the meta leader: the group of this stream has the members that a revision of its assignment wants.
    Relocated(Arrival),
    /// To the meta leader.
    Lagging(Lag),
    /// To the meta leader.
    Overtaken(Overtaking),
    /// To the meta leader.
    LostUpdate(Box<LostUpdate>),
    /// To the meta leader.
    Offer(Box<Offer>),
    /// Back to who has offered a stream.
    Declined { account: String, name: String, reason: String },
    /// To the meta leader.
    Legacy(Box<Legacy>),
    /// To the meta leader: the sender has flushed what it has inherited of this stream.
    Inherited(u64),
    /// To the meta leader.
    Definitions(definitions::Request),
    /// Back to who has sent that.
    DefinitionsReply(definitions::Reply),
    /// To the meta leader: see [`super::assignment_checks`].
    CheckAssignment { ticket: u64, stream: Identity },
    /// Back to who has sent that.
    AssignmentChecked { ticket: u64, verdict: AssignmentVerdict },
}

/// What a server says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hello {
    /// Random, and new at each start.
    pub(super) boot: u64,
    /// The latest that it knows.
    #[serde(default)]
    pub(super) version: ClusterVersion,
    pub(super) standing: Standing,
    pub(super) record: ServerRecord,
    pub(super) is_meta_leader: bool,
    /// Its replica of the meta group may have forgotten votes or entries. Leat 0.1.0 does not tell.
    #[serde(default)]
    pub(super) is_in_doubt: bool,
    /// Its disk or its memory has no room for another stream.
    pub(super) is_full: bool,
    /// Bytes by which all its logs can grow, rounded down to a power of two so that it seldom changes.
    pub(super) room_to_grow: u64,
    /// Leat 0.1.0 does not tell.
    pub(super) memory_limit: Option<u64>,
    /// The [accounts that have used that up](super::oversized).
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) oversized: BTreeSet<String>,
    /// It is about to stop.
    pub(super) is_leaving: bool,
    /// It has heard of its removal from the cluster, and has given up all streams and the lead.
    pub(super) has_left: bool,
    /// It may have streams from before the cluster that the meta leader has neither taken nor declined.
    pub(super) has_offers: bool,
    /// It has imported a node of a cluster of nats-server, and not yet heard what becomes of that.
    #[serde(default)]
    pub(super) has_legacy: bool,
    /// See [`Roster::paths`](crate::shard::service::Roster::paths).
    #[serde(default)]
    pub(super) request_paths: BTreeMap<String, RequestPath>,
    /// Those that have JetStream in its configuration.
    pub(super) accounts: BTreeSet<String>,
}

/// What the meta leader wants of a stream's leader. Some name the reply subject of a client.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Question {
    Create(Vec<u8>),
    Update(Vec<u8>),
    Restore(Vec<u8>),
    CancelMove,
    Describe,
    Barrier { update: Vec<Fingerprint>, token: u64, is_older: bool },
}

/// The end of a relocation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::jetstream) struct Arrival {
    pub(in crate::jetstream) number: u64,
    pub(in crate::jetstream) revision: u64,
    pub(in crate::jetstream) members_version: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::jetstream) history: Option<History>,
}

/// A stream that is to shrink would keep a replica that is not among the `current` ones.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::jetstream) struct Lag {
    pub(in crate::jetstream) number: u64,
    pub(in crate::jetstream) revision: u64,
    pub(in crate::jetstream) current: Vec<ServerId>,
}

/// A replica has members that its assignment does not [account for](Assignment::accounts_for).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::jetstream) struct Overtaking {
    pub(in crate::jetstream) number: u64,
    pub(in crate::jetstream) assignment_version: (u64, bool, u64),
    pub(in crate::jetstream) members_version: u64,
}

/// A stream has a later configuration than the directory of its leader's server, which lags or was restored.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::jetstream) struct LostUpdate {
    pub(in crate::jetstream) number: u64,
    pub(in crate::jetstream) revision: u64,
    pub(in crate::jetstream) config: StreamConfig,
}

/// A stream that a server has from before it joined.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::jetstream) struct Offer {
    pub(super) account: String,
    pub(super) config: StreamConfig,
    pub(super) created: Time,
}

impl Message {
    /// Sends it to each of `servers`. `me` may be among them, and hears it later in this turn.
    pub(super) fn send(&self, me: ServerId, servers: impl IntoIterator<Item = ServerId>, out: &mut Outbox) {
        let bytes = serde_json::to_vec(self).expect("plain strings and numbers always serialise");
        let count = bytes.len().div_ceil(FRAME_BYTES_MAX - 1);
        for to in servers {
            for (index, piece) in bytes.chunks(FRAME_BYTES_MAX - 1).enumerate() {
                let head = KIND | if index == 0 { FIRST } else { 0 } | if index + 1 == count { LAST } else { 0 };
                let frame = [&[head], piece].concat();
                if to == me {
                    pass_on(me, &frame, out);
                } else {
                    out.send_frame(to, |bytes| bytes.extend_from_slice(&frame));
                }
            }
        }
    }
}

/// Brings a frame to the catalog's shard.
pub(in crate::jetstream) fn pass_on(from: ServerId, frame: &[u8], out: &mut Outbox) {
    RelayMessage::Frame { from, frame }.send_to_catalog(out);
}

/// The frames of one server's message that is not complete.
#[derive(Debug, Default)]
pub(super) struct Pieces(Vec<u8>);

impl Pieces {
    /// Takes a frame, and returns the message that it completes. What makes no sense is dropped.
    pub(super) fn add(&mut self, frame: &[u8]) -> Option<Message> {
        let (head, piece) = frame.split_first().filter(|(head, _)| *head & !(FIRST | LAST) == KIND)?;
        if head & FIRST != 0 || self.0.len() > MESSAGE_BYTES_MAX {
            self.0.clear();
        }
        self.0.extend_from_slice(piece);
        (head & LAST != 0).then(|| serde_json::from_slice(&std::mem::take(&mut self.0)).ok())?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::service::ServiceAction;

    #[test]
    fn a_long_message_is_heard_after_one_that_was_cut_off() {
        let (answer, mut out) = ("x".repeat(2 * FRAME_BYTES_MAX), Outbox::default());
        Message::Answered { ticket: 7, answer: answer.clone(), is_sent: true }.send(
            ServerId::of("a"),
            [ServerId::of("b")],
            &mut out,
        );
        let frames = out.actions().map(|action| match action {
            ServiceAction::Frame { frame, .. } => frame,
            other => panic!("{other:?}"),
        });
        let (frames, mut pieces) = (frames.collect::<Vec<_>>(), Pieces::default());
        assert!([frames[0], b"\x7fnonsense", frames[0], frames[1]].iter().all(|frame| pieces.add(frame).is_none()));
        assert!(
            matches!(pieces.add(frames[2]), Some(Message::Answered { ticket: 7, answer: heard, .. }) if heard == answer)
        );
        assert!(pieces.add(frames[2]).is_none());
    }
}
