//! Channels of another server come into a log that no server has open.

use std::collections::BTreeSet;
use std::time::Duration;

use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::subscribe::group_config;
use super::{Home, recover, stream_config};
use crate::base::clock::{Clock, Time};
use crate::config::streaming::{ChannelLimits, Options, StoreType};
use crate::storage::consumer::progress::{Progress, Unacknowledged};
use crate::storage::consumer::{Invalid, Pair};
use crate::storage::log::{LogId, StreamId, Urgency};
use crate::storage::store::Store;
use crate::streaming::WrongStore;
use crate::streaming::protocol::errors;
use crate::streaming::records::{ClientRecord, GroupRecord, MemberRecord, client_key, member_key};

/// A subscription or group, and how far it is. A backup has it as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ImportedGroup {
    /// Whose durable subscription it is; empty for others.
    pub(crate) client_id: String,
    pub(crate) durable: String,
    /// The name of the group; empty for a subscription of its own.
    pub(crate) queue: String,
    pub(crate) ack_wait_secs: u32,
    /// The last message that was delivered.
    pub(crate) last_sent: u64,
    /// Messages that wait for their acknowledgement.
    pub(crate) pending: BTreeSet<u64>,
    /// The subscriptions of clients that may still be there.
    #[serde(skip)]
    pub(crate) members: Vec<ImportedMember>,
}

/// A subscription of a client, as that has it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ImportedMember {
    pub(crate) client_id: String,
    pub(crate) inbox: String,
    pub(crate) ack_inbox: String,
    pub(crate) max_in_flight: u32,
    pub(crate) ack_wait_secs: u32,
}

/// Takes channels into one log.
#[derive(Debug)]
pub(crate) struct Importer {
    home: Home,
    options: Options,
}

impl Home {
    /// Whether a stream is the channel of that name.
    pub(in crate::streaming) fn serves(&self, name: &str, of: StreamId) -> bool {
        self.names.exact.get(name.as_bytes()).is_some_and(|channel| self.channels[*channel].stream == of)
    }

    /// The durable subscriptions and groups of a channel, as another store would take them.
    pub(in crate::streaming) fn durables(&self, store: &Store, of: StreamId) -> Vec<ImportedGroup> {
        let durable = |key| {
            let what = Some(&self.groups.get(&key)?.what).filter(|what| what.is_durable())?;
            let (GroupRecord { client_id, durable, queue }, consumer) =
                (GroupRecord::clone(what), store.consumer(key)?);
            let (progress, ack_wait_secs) =
                (consumer.how_far(), (consumer.config().ack_wait_ns / 1_000_000_000) as u32);
            let (last_sent, pending) =
                (progress.delivered.stream_seq, progress.pending.iter().map(|it| it.seq).collect());
            Some(ImportedGroup { client_id, durable, queue, ack_wait_secs, last_sent, pending, members: Vec::new() })
        };
        store.consumers(of).filter_map(durable).collect()
    }
}

impl Importer {
    /// For a service of this name; if it is empty, the first server that opens the store gives it its own.
    ///
    /// # Errors
    /// The store belongs to a service of another name.
    pub(crate) fn open(now: &Clock, log: LogId, store: &mut Store, cluster_id: &str) -> Result<Self, WrongStore> {
        let options = Options { cluster_id: cluster_id.to_owned(), store: StoreType::File, ..Options::default() };
        let home = Home::open(now, log, store, &Default::default(), &options, false)?;
        Ok(Self { home, options })
    }

    /// The names of the channels that the log has.
    pub(crate) fn channels(&self) -> impl Iterator<Item = &str> {
        self.home.channels()
    }

    /// Makes a channel without limits: the server that opens the store has those of its configuration. Until its
    /// [end](Importer::end) has come it does not count.
    ///
    /// # Errors
    /// Why there can be no such channel.
    pub(crate) fn begin(&mut self, now: &Clock, store: &mut Store, name: &str) -> Result<StreamId, String> {
        if !crate::base::subject::channel::channel_name_is_valid(name) {
            return Err("that is no name of a channel".to_owned());
        }
        match self.home.names.lower.get(&*name.to_lowercase()).map(|known| &self.home.channels[*known].name) {
            Some(known) if **known == *name => return Err("the store has a channel of that name".to_owned()),
            Some(known) => return Err(errors::other_case(name, known)),
            None => {}
        }
        let none = Duration::ZERO;
        let limits = ChannelLimits { max_subs: 0, max_msgs: 0, max_bytes: 0, max_age: none, max_inactivity: none };
        let config = stream_config(name, &limits, &self.options);
        let (of, _) = store.create_stream(now, config, &recover::channel_meta(name, now.time(), true));
        self.home.add_channel(now.tick(), name, of, limits);
        Ok(of)
    }

    /// All of a channel has come.
    pub(crate) fn end(&self, now: &Clock, store: &mut Store, name: &str, of: StreamId) {
        let config = store.draft(of).map(|draft| draft.config().clone());
        if let Some(config) = config {
            let _ = store.update_stream(now, of, config, &recover::channel_meta(name, now.time(), false));
        }
    }

    /// A subscription or group goes on where it was, or waits for its clients if it is durable and has none.
    ///
    /// # Errors
    /// It makes no sense.
    pub(crate) fn add(
        &mut self,
        now: &Clock,
        store: &mut Store,
        of: StreamId,
        group: &ImportedGroup,
    ) -> Result<(), Invalid> {
        let ImportedGroup { client_id, durable, queue, ack_wait_secs, last_sent, pending, members } = group;
        let what = GroupRecord { client_id: client_id.clone(), durable: durable.clone(), queue: queue.clone() };
        let config = group_config(&what, (*ack_wait_secs).max(1), false);
        let pair = |seq| Pair { consumer_seq: seq, stream_seq: seq };
        // Numbers after the last message will be given again, to messages that the group has not seen.
        let last_sent = store.draft(of).map_or(0, |draft| draft.last_seq().min(*last_sent));
        let pending = pending.iter().filter(|seq| (1..=last_sent).contains(*seq));
        let floor = pending.clone().next().map_or(last_sent, |first| first - 1);
        let held = pending.map(|seq| Unacknowledged { seq: *seq, consumer_seq: *seq, deliveries: 1, due: None });
        let progress = Progress {
            delivered: pair(last_sent),
            ack_floor: pair(floor),
            pending: held.collect(),
            ..Progress::default()
        };
        let Some((key, _)) = store.resume_consumer(now, of, config, &progress, &what.encode_to_vec())? else {
            return Ok(());
        };
        let offline = ImportedMember { client_id: client_id.clone(), ..ImportedMember::default() };
        let members = if members.is_empty() { std::slice::from_ref(&offline) } else { members };
        for member in members {
            let number = self.home.next_number;
            self.home.next_number += 1;
            let record = MemberRecord {
                client_id: member.client_id.clone(),
                inbox: member.inbox.clone(),
                number,
                max_in_flight: member.max_in_flight.max(1),
                ack_wait_secs: member.ack_wait_secs.max(1),
                offline: member.inbox.is_empty(),
                ack_inbox: member.ack_inbox.clone(),
                is_number_apart: false,
                session: 0,
            };
            // The last checkpoint has it too.
            let _ = store.put(now, self.home.set, &member_key(key, number), &record.encode_to_vec(), Urgency::Now);
        }
        Ok(())
    }

    /// A client that may still be there is known, unless there is one of that id. Only the first log has clients.
    pub(crate) fn add_client(&self, now: &Clock, store: &mut Store, id: &str, hb_inbox: &str, conn_id: &[u8]) {
        if self.home.clients(store).iter().all(|known| known.id != id) {
            let record = ClientRecord { id: id.to_owned(), hb_inbox: hb_inbox.to_owned(), conn_id: conn_id.to_vec() };
            let _ = store.put(now, self.home.set, &client_key(id), &record.encode_to_vec(), Urgency::Now);
        }
    }
}

/// The time of a message, which no stream has before 1970.
pub(crate) fn stored_at(timestamp: i64) -> Time {
    timestamp.max(0)
}
