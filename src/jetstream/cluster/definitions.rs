//! The definitions of the durable consumers of streams in memory, which the meta group keeps on disk for them.
//!
//! A stream's leader sends one [`Request`] at a time (`home/definitions.rs`), and its server repeats that to each new meta
//! leader. Definitions are values of the meta group beside the directory. Only the meta leader reads them, so they stay
//! in its store. The directory has only their [`Usage`].
//!
//! A write of a former leader may arrive late. So the meta leader takes writes only from the one that has read last, and
//! refuses any other, which then reads again if it still leads.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::MetaContext;
use super::directory::{Directory, Key, StreamName};
use super::leader::Session;
use super::messages::Message;
use super::peers::Peers;
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::jetstream::catalog::ReplicaCommand;
use crate::storage::shared::meta;

/// The first byte of their keys, which no [`Key`] has. The number of the stream and the name follow.
const KIND: u8 = 5;

/// A request or a reply takes no further definition after so many bytes.
pub(in crate::jetstream) const PAGE_BYTES: usize = 256 << 10;

/// Each server holds all definitions. So they have this fraction of the smallest memory limit: those of an account, all
/// together, and beyond that those of an account.
const ACCOUNT_DIVISOR: u64 = 32;
const TOTAL_DIVISOR: u64 = 8;
const RESERVE_DIVISOR: u64 = 1024;
const STEPS: u64 = 16;

/// What the definitions of one stream take.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Size {
    account: String,
    bytes: u64,
}

/// The bytes of definitions, by the numbers of streams and by account.
#[derive(Clone, Debug, Default)]
pub(super) struct Usage {
    streams: BTreeMap<u64, Size>,
    accounts: BTreeMap<String, u64>,
}

impl Usage {
    pub(super) fn set(&mut self, number: u64, size: Option<Size>) {
        if let Some(Size { account, bytes }) = self.streams.remove(&number) {
            let rest = self.accounts.remove(&account).unwrap_or(0) - bytes;
            self.accounts.extend((rest > 0).then_some((account, rest)));
        }
        if let Some(size) = size {
            *self.accounts.entry(size.account.clone()).or_default() += size.bytes;
            self.streams.insert(number, size);
        }
    }

    pub(super) fn shares(&self, peers: &Peers) -> Shares {
        let limit = peers.hellos().filter_map(|(_, hello)| hello.memory_limit).min().unwrap_or(u64::MAX);
        let is_crowded = self.accounts.values().sum::<u64>() >= limit / TOTAL_DIVISOR;
        let step = (limit / STEPS / if is_crowded { RESERVE_DIVISOR } else { ACCOUNT_DIVISOR }).max(1);
        let used = self.accounts.iter().filter(|(_, bytes)| **bytes >= step);
        Shares { step, used: used.map(|(account, bytes)| (account.clone(), STEPS.min(bytes / step))).collect() }
    }
}

/// What the homes are told of the [`Usage`]: coarse, so that it seldom changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::jetstream) struct Shares {
    /// Bytes. A share has [`STEPS`] of them.
    step: u64,
    /// By account.
    used: BTreeMap<String, u64>,
}

impl Shares {
    /// The bytes by which the definitions of an account may grow.
    pub(in crate::jetstream) fn room_of(&self, account: &str) -> u64 {
        (STEPS - self.used.get(account).unwrap_or(&0)) * self.step
    }
}

/// What the leader of the stream with this number wants of the meta leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::jetstream) struct Request {
    pub(in crate::jetstream) number: u64,
    /// Random, and repeated in the reply.
    pub(in crate::jetstream) ticket: u64,
    /// Random, and the same while the stream has this leader.
    pub(in crate::jetstream) writer: u64,
    pub(in crate::jetstream) action: Action,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::jetstream) enum Action {
    /// A page of those whose names come after this one.
    Read { after: String },
    /// Names, each with the record of its consumer unless that is deleted.
    Write(Vec<(String, Option<String>)>),
}

/// Comes when the meta group has committed all that a request has read or written.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::jetstream) struct Reply {
    pub(in crate::jetstream) number: u64,
    pub(in crate::jetstream) ticket: u64,
    /// Names and records. The page behind the last one is empty, and a write that is refused has none.
    pub(in crate::jetstream) page: Option<Vec<(String, String)>>,
}

/// The requests of this server's homes that have no reply yet, by the numbers of their streams.
#[derive(Debug, Default)]
pub(super) struct Requests {
    open: BTreeMap<u64, (StreamName, Request)>,
    unsent: BTreeSet<u64>,
}

impl Requests {
    pub(super) fn add(&mut self, stream: StreamName, request: Request) {
        self.unsent.insert(request.number);
        self.open.insert(request.number, (stream, request));
    }

    /// The stream is led here no longer.
    pub(super) fn cancel(&mut self, number: u64) {
        self.unsent.remove(&number);
        self.open.remove(&number);
    }

    /// There is another meta leader.
    pub(super) fn repeat(&mut self) {
        self.unsent.extend(self.open.keys());
    }

    /// `directory` has been current, so it tells whether the cluster keeps definitions yet.
    pub(super) fn send(&mut self, context: &mut MetaContext<'_>, peers: &Peers, directory: &Directory) {
        for number in std::mem::take(&mut self.unsent) {
            let (_, request) = &self.open[&number];
            if directory.version >= ClusterVersion::DEFINITIONS {
                peers.tell_meta_leader(&Message::Definitions(request.clone()), context.out);
            } else {
                self.replied(context, Reply { number, ticket: request.ticket, page: Some(Vec::new()) });
            }
        }
    }

    pub(super) fn replied(&mut self, context: &mut MetaContext<'_>, reply: Reply) {
        if let Some((stream, _)) = self.open.get(&reply.number).filter(|(_, it)| it.ticket == reply.ticket) {
            let stream = stream.clone();
            self.cancel(reply.number);
            context.tell_home(stream, ReplicaCommand::Definitions { reply });
        }
    }
}

impl Session<'_, '_> {
    pub(super) fn serve_definitions(&mut self, from: ServerId, Request { number, ticket, writer, action }: Request) {
        let held = self.draft.directory.assignment(number).filter(|it| it.servers.contains(&from));
        let page = match (action, held.map(|it| it.account.clone())) {
            (Action::Read { after }, account) => {
                self.draft.writers.extend(account.map(|_| (number, writer)));
                Some(self.read_definitions(number, &after))
            }
            (Action::Write(changes), Some(account)) if self.draft.writers.get(&number) == Some(&writer) => {
                self.write_definitions(account, number, changes);
                Some(Vec::new())
            }
            (Action::Write(_), _) => None,
        };
        self.reply(from, Message::DefinitionsReply(Reply { number, ticket, page }));
    }

    fn read_definitions(&self, number: u64, after: &str) -> Vec<(String, String)> {
        let (text, mut page, mut bytes) = (|bytes| String::from_utf8_lossy(bytes).into_owned(), Vec::new(), 0);
        let prefix = meta::key(KIND, number);
        for (name, record) in self.context.log.store.values_after(self.draft.meta.of, prefix, after.as_bytes()) {
            page.push((text(name), text(record)));
            bytes += record.len();
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        page
    }

    pub(super) fn write_definitions(&mut self, account: String, number: u64, changes: Vec<(String, Option<String>)>) {
        let mut bytes = self.draft.directory.definitions.streams.get(&number).map_or(0, |size| size.bytes);
        for (name, record) in changes {
            let key = [&meta::key(KIND, number), name.as_bytes()].concat();
            let record = record.as_ref().map(String::as_bytes);
            let size = |record: Option<&[u8]>| record.map_or(0, |record| (key.len() + record.len()) as u64);
            bytes = (bytes + size(record)).saturating_sub(size(self.context.log.store.value(self.draft.meta.of, &key)));
            self.put_bytes(&key, record);
        }
        self.record_size(number, (bytes > 0).then_some(Size { account, bytes }));
    }

    fn record_size(&mut self, number: u64, size: Option<Size>) {
        self.put(Key::DefinitionsSize(number), size.as_ref());
        self.draft.directory.definitions.set(number, size);
    }

    /// Comes before the tombstone of a stream, and is committed with that.
    pub(super) fn delete_definitions(&mut self, number: u64) {
        self.draft.writers.remove(&number);
        let (store, of, prefix) = (&mut self.context.log.store, self.draft.meta.of, meta::key(KIND, number));
        if store.values_under(of, prefix).next().is_some() {
            store.unset_under(self.context.now, of, &prefix).expect("a replica that leads has its values");
            self.record_size(number, None);
        }
    }
}
