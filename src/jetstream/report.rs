//! What monitoring gets to know: plain values, copied out page by page, so that no shard is held up.

use std::sync::Arc;

use super::accounts::Account;
use super::api::answers::{SequencePair, StreamState};
use super::api::config::consumer::ConsumerConfig;
use super::api::config::origins::StreamSourceInfo;
use super::api::config::stream::{StorageType, StreamConfig};
use super::api::time::WireTime;
use super::cluster::{ClusterSnapshot, group_name};
use crate::auth::AccountMap;
use crate::config::queues::QueueSettings;
use crate::storage::consumer::Pair;
use crate::storage::log::{LogId, StreamId};
use crate::storage::replication::{Role, Status};

/// Streams, sources and consumers of one log that one snapshot shows: copying them out takes a millisecond or two.
pub(crate) const PLACES_AT_ONCE: usize = 512;

/// Replicas of one log that one snapshot names as not current.
pub(crate) const LAGGING_MAX: usize = 256;

/// What is to be told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum JetStreamWant {
    /// The accounts, and what their streams have reserved.
    Accounts,
    /// The accounts, whether there is a stream and a consumer of it, and which replicas are not current.
    Find(Arc<Sought>),
    /// The accounts, and a page of streams.
    List(ListWant),
    /// The accounts, and a page of summaries: the first of each log, or of these logs the one behind a place.
    Summaries(Option<Vec<(LogId, Place)>>),
}

/// What somebody asks after. A name that is not given is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sought {
    pub(crate) account: String,
    pub(crate) stream: String,
    pub(crate) consumer: String,
}

impl Sought {
    /// Whether the question concerns a stream.
    pub(crate) fn covers(&self, account: &str, stream: &str) -> bool {
        (self.account.is_empty() || self.account == account) && (self.stream.is_empty() || self.stream == stream)
    }
}

/// Which streams, and what of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ListWant {
    /// Those behind this place.
    pub(crate) after: Option<Place>,
    /// Exact states, which may have to be read for.
    pub(crate) states: bool,
    /// Their consumers too.
    pub(crate) consumers: bool,
    /// States and consumers of this account only.
    pub(crate) only: Option<Arc<str>>,
}

/// A place in the order of a log: each stream comes before its consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(crate) stream: StreamId,
    pub(crate) consumer: Option<u32>,
}

/// One shard's part of JetStream.
#[derive(Clone, Debug, Default)]
pub(crate) struct JetStreamSnapshot {
    /// All accounts of the server, whatever shard is asked.
    pub(crate) accounts: Arc<AccountMap<Account>>,
    /// Bytes that all streams have reserved in memory and on disk; told by one of the shards only.
    pub(crate) reserved: Option<(i64, i64)>,
    /// Likewise, and only if the server is not standalone.
    pub(crate) cluster: Option<ClusterSnapshot>,
    pub(crate) found: Found,
    /// Account and name of the streams in question whose replicas here are not current, and whom each waits for.
    pub(crate) lagging: Vec<((String, String), Option<String>)>,
    pub(crate) streams: Vec<StreamSnapshot>,
    pub(crate) consumers: Vec<ConsumerSnapshot>,
    /// Behind this place a log has more.
    pub(crate) more_after: Option<Place>,
    pub(crate) summaries: Summaries,
}

/// Streams and consumers for those who ask again and again. Nothing is read or woken for them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Summaries {
    pub(crate) streams: Vec<StreamSummary>,
    /// Of the streams that are led here: a follower counts nothing that is pending.
    pub(crate) consumers: Vec<ConsumerSummary>,
    /// Those of the cluster that no server is known to lead. Only the first page has them.
    pub(crate) leaderless: Vec<LeaderlessStream>,
    /// The logs that have more, and behind which place.
    pub(crate) more: Vec<(LogId, Place)>,
}

/// A stream of which only the meta group may know here.
#[derive(Clone, Debug)]
pub(crate) struct LeaderlessStream {
    pub(crate) account: String,
    pub(crate) name: String,
    /// The names of its servers, and whether each is online.
    pub(crate) servers: Vec<(String, bool)>,
}

/// The numbers of a stream, or of its replica here.
#[derive(Clone, Debug)]
pub(crate) struct StreamSummary {
    pub(crate) account: Arc<str>,
    pub(crate) name: String,
    pub(crate) is_memory: bool,
    /// Its limits; -1 is none.
    pub(crate) max_msgs: i64,
    pub(crate) max_bytes: i64,
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    pub(crate) first_seq: u64,
    pub(crate) last_seq: u64,
    pub(crate) subjects: u64,
    pub(crate) origins: Origins,
    /// `None` where another server leads.
    pub(crate) consumers: Option<usize>,
    /// `None` if it has only one replica.
    pub(crate) status: Option<Status>,
    /// The replica here has caught up.
    pub(crate) is_current: bool,
}

/// The numbers of a consumer.
#[derive(Clone, Debug)]
pub(crate) struct ConsumerSummary {
    /// The account and the configuration of its stream.
    pub(crate) account: Arc<str>,
    pub(crate) stream: Arc<StreamConfig>,
    pub(crate) name: Arc<str>,
    pub(crate) config: Arc<ConsumerConfig>,
    pub(crate) is_paused: bool,
    pub(crate) push_bound: bool,
    pub(crate) delivered: Pair,
    pub(crate) ack_floor: Pair,
    /// Since the last delivery and the last acknowledgement, if there was one.
    pub(crate) since_delivery_ns: Option<i64>,
    pub(crate) since_ack_ns: Option<i64>,
    /// A read of its stream's archive is slow, or has failed.
    pub(crate) awaits_archive: bool,
    pub(crate) num_pending: u64,
    pub(crate) num_ack_pending: u64,
    pub(crate) num_redelivered: u64,
    pub(crate) num_waiting: u64,
    /// `None` if it has neither an order per key nor a target for dead letters.
    pub(crate) queue: Option<Box<QueueSummary>>,
}

/// The numbers of a consumer's keys and dead letters.
#[derive(Clone, Debug)]
pub(crate) struct QueueSummary {
    pub(crate) settings: QueueSettings,
    pub(crate) parked: u64,
    pub(crate) is_at_parked_limit: bool,
    pub(crate) blocked_key: Option<String>,
    pub(crate) dead_letters_pending: u64,
    /// Since it was opened on this server.
    pub(crate) dead_letters_stored: u64,
    pub(crate) dead_letter_error: Option<String>,
}

/// How far a stream is with those that it copies. Only its leader knows.
#[derive(Clone, Debug, Default)]
pub(crate) struct Origins {
    pub(crate) mirror: Option<Box<StreamSourceInfo>>,
    pub(crate) sources: Vec<StreamSourceInfo>,
}

/// What there is of what somebody asks after.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Found {
    pub(crate) stream: bool,
    pub(crate) consumer: bool,
}

/// A stream.
#[derive(Clone, Debug)]
pub(crate) struct StreamSnapshot {
    pub(crate) log: LogId,
    pub(crate) of: StreamId,
    pub(crate) account: Arc<str>,
    pub(crate) config: Arc<StreamConfig>,
    pub(crate) created: WireTime,
    pub(crate) state: StreamState,
    pub(crate) origins: Origins,
    /// Its number in the cluster.
    pub(crate) number: Option<u64>,
    /// What its replica here knows of its group; `None` if it has only one. A follower has the committed `state`.
    pub(crate) status: Option<Status>,
    /// Nothing of the state that was asked for has to be read first.
    pub(crate) is_exact: bool,
}

impl StreamSnapshot {
    /// Whether this server answers for it.
    pub(crate) fn is_led_here(&self) -> bool {
        self.status.as_ref().is_none_or(|status| status.role == Role::Leader)
    }

    /// Tools tell streams apart by this, so one with a single replica has it too.
    pub(crate) fn group_name(&self) -> Option<String> {
        let replicas = self.status.as_ref().map_or(1, |status| status.members.len());
        Some(group_name(self.number?, replicas, self.config.storage == StorageType::Memory))
    }
}

/// A consumer.
#[derive(Clone, Debug)]
pub(crate) struct ConsumerSnapshot {
    pub(crate) log: LogId,
    pub(crate) place: Place,
    pub(crate) name: Arc<str>,
    pub(crate) config: Arc<ConsumerConfig>,
    pub(crate) created: WireTime,
    pub(crate) delivered: SequencePair,
    pub(crate) ack_floor: SequencePair,
    pub(crate) num_ack_pending: u64,
    pub(crate) num_redelivered: u64,
    pub(crate) num_waiting: u64,
    pub(crate) num_pending: u64,
    pub(crate) push_bound: bool,
    pub(crate) ts: WireTime,
    /// What is pending has been counted.
    pub(crate) is_exact: bool,
}

impl JetStreamSnapshot {
    /// Adds that a log has more behind a place. All logs go on from the first such place, as they are asked together.
    pub(super) fn add_more(&mut self, after: Option<Place>) {
        self.more_after = [self.more_after, after].into_iter().flatten().min();
    }

    /// Whether what has been told may be told better a little later.
    pub(crate) fn is_exact(&self) -> bool {
        self.streams.iter().all(|stream| stream.is_exact) && self.consumers.iter().all(|consumer| consumer.is_exact)
    }
}
