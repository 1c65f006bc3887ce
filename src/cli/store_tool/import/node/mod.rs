//! The directory of one node of a cluster, for a server that takes that node's place.
//!
//! No node can tell whether its files are the latest. So each stream comes into the store as a candidate, without its
//! consumers, and a [`Legacy`] says all by which the cluster chooses among the nodes. That is read from the Raft logs
//! ([`raft_log`]): of the meta group ([`meta_group`]), of streams ([`stream_log`]) and of consumers ([`consumer_log`]).

mod consumer_log;
mod meta_group;
mod raft_log;
mod room;
mod stream_log;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::Value;

use self::meta_group::{Lives, MetaGroup, Named};
use self::raft_log::{Entry, RaftLog, Receipt};
use self::room::Room;
use self::stream_log::StreamLog;
use super::Destination;
use super::consumers::{self, Consumer};
use super::found::{self, Found};
use super::stream::{Damages, Stored};
use crate::base::clock::Time;
use crate::cli::store_tool::reading::Notices;
use crate::config::Secret;
use crate::config::jetstream::is_valid_name;
use crate::io::disk::engine::Engine;
use crate::io::disk::store_directory::StoreDirectory;
use crate::jetstream::api::config::consumer::ConsumerConfig;
use crate::jetstream::api::config::consumer_rules::ConsumerCeilings;
use crate::jetstream::api::config::stream::{RetentionPolicy, StreamConfig};
use crate::jetstream::api::errors;
use crate::jetstream::legacy::{ConsumerCopy, Definition, FormerStream, Legacy, Provenance, StreamCopy};
use crate::server::store_options;
use crate::storage::log::LogId;
use crate::storage::log::format::varint::ReadError;

const META_GROUP: &str = "_meta_";

/// What a node knows of its cluster.
#[derive(Debug)]
pub(super) struct ClusterNode {
    /// The folder of its Raft logs.
    groups: PathBuf,
    keys: Vec<Secret>,
    meta: MetaGroup,
    /// The log of the meta group was read to its end.
    is_whole: bool,
    legacy: Legacy,
}

impl ClusterNode {
    /// Reads the log of the meta group.
    ///
    /// # Errors
    /// It is not known where that is.
    pub(super) fn open(directory: &Path, keys: &[Secret], damages: &mut Damages) -> Result<Self, String> {
        let groups = match &found::raft_groups(directory)[..] {
            [groups] => groups.clone(),
            [] => return Err(format!("{} is not the directory of a node of a cluster", directory.display())),
            [one, other, ..] => {
                let (one, other) = (one.display(), other.display());
                return Err(format!(
                    "there are Raft logs in {one} and in {other}; move those of a former system account away"
                ));
            }
        };
        let (mut log, mut meta) = (RaftLog::new(&groups, META_GROUP, keys), MetaGroup::default());
        let replayed = log.replay(&mut |entry, receipt| meta.apply(entry, receipt));
        if let Err(why) = &replayed {
            damages.omit(&log.path, format_args!("which streams there are is known only in part: {why}"));
        }
        let streams = meta.0.iter().filter_map(|((account, name), named)| {
            let mut omit = |why: String| damages.omit(&log.path, format_args!("{account} > {name}: {why}"));
            former_stream(account, named, &mut omit)
        });
        let legacy =
            Legacy { position: log.position, servers: log.members()?, streams: streams.collect(), copies: Vec::new() };
        Ok(Self { groups, keys: keys.to_vec(), meta, is_whole: replayed.is_ok(), legacy })
    }

    /// A stream with all that its log adds, and what is to be said of it.
    ///
    /// # Errors
    /// Why it cannot be taken.
    pub(super) fn candidate(&self, found: &Found, damages: &mut Damages) -> Result<(Stored, StreamCopy), String> {
        let before = damages.count();
        let mut stored = Stored::without_consumers(found, damages)?;
        let is_damaged = damages.count() > before;
        let named = self.meta.0.get(&(found.account.clone(), found.name.clone()));
        let (lives, made, applied) = (named.map(|named| &named.stream), stored.created(), stored.last.0);
        let is_since_2_12 = lives.and_then(|it| it.owner_of_files(made)).is_some_and(|it| it.identity.created == made);
        // An earlier version has made the stream, and may have written its log.
        let mut room = Room::of(&stored.config).filter(|_| !is_since_2_12);
        if let Some(room) = &mut room {
            stored.visit_live(|_, [subject, headers, payload]| _ = room.take(subject, headers, payload));
        }
        let mut log = StreamLog::new(&stored.config, stored.last_in_blocks, room);
        let provenance = self.replay(lives, made, damages, &mut |entry, receipt| log.apply(entry, receipt));
        if let Some(seq) = log.first_left_out {
            damages.omit(&found.path, format_args!("messages from {seq} on are in the Raft log alone and pass the limits of the stream, so they count as refused"));
        }
        let tail = log.tail;
        stored.extend(tail);
        // A consumer may be further than this copy of its stream.
        let consumers = consumers::read(&stored, u64::MAX, damages);
        let consumers = consumers.into_iter().filter_map(|Consumer { name, config, mut state, created }| {
            let (lives, made) = (named.and_then(|named| named.consumers.get(&name)), created.0.unwrap_or(0));
            let provenance =
                self.replay(lives, made, damages, &mut |entry, _| consumer_log::apply(&mut state, &config, entry));
            Some(ConsumerCopy { name, provenance, state: state? })
        });
        let copy = StreamCopy {
            account: found.account.clone(),
            name: stored.config.name.clone(),
            provenance,
            applied,
            last: stored.last,
            consumers: consumers.collect(),
            is_damaged,
            salt: None,
        };
        Ok((stored, copy))
    }

    /// Finds what files belong to that were `made` at that time, and tells the entries of its log.
    fn replay(
        &self,
        lives: Option<&Lives>,
        made: Time,
        damages: &mut Damages,
        apply: &mut dyn FnMut(Entry<'_>, Receipt) -> Result<(), ReadError>,
    ) -> Provenance {
        let Some(Definition { identity, servers, .. }) = lives.and_then(|lives| lives.owner_of_files(made)) else {
            return Provenance { made: Some(made), ..Provenance::default() };
        };
        let mut log = RaftLog::new(&self.groups, &identity.group, &self.keys);
        // One replica has no log, or one from the time when there were more. The name becomes part of a path.
        if servers.len() > 1
            && is_valid_name(&identity.group)
            && let Err(why) =
                log.replay(&mut |entry, receipt| apply(entry, receipt).map_err(|_| "it makes no sense".to_owned()))
        {
            damages.add(&log.path, format_args!("the log is read only in part: {why}"));
        }
        let made = Some(made).filter(|_| !self.is_whole);
        Provenance { identity: identity.clone(), made, position: log.position, leader: log.leader }
    }

    /// Completes a store that has these candidates.
    ///
    /// # Errors
    /// It cannot be written.
    pub(super) fn leave(self, copies: Vec<StreamCopy>, to: &Destination) -> Result<(), String> {
        let logs = u16::try_from(to.server.cores.len()).unwrap_or(u16::MAX);
        let directory = StoreDirectory::open_with(&to.path, logs, &to.keys).map_err(|error| error.to_string())?;
        let opened = Engine::open_log(&Arc::new(directory), LogId(0), store_options(&to.server));
        let (mut engine, _) = opened.map_err(|error| error.to_string())?;
        let (now, store) = engine.parts();
        Legacy { copies, ..self.legacy }.save(now, store);
        engine.stop(&mut Notices::default()).map_err(|error| error.to_string())
    }
}

/// The stream that has a name now, with configurations as this server checks them. `omit` is told of those that fail.
fn former_stream(account: &str, named: &Named, omit: &mut dyn FnMut(String)) -> Option<FormerStream> {
    let Definition { identity, servers, config } = named.stream.current()?.clone();
    let config = serde_json::from_value::<StreamConfig>(config).map_err(|error| error.to_string());
    let config = config.and_then(|config| config.checked(None).map_err(|error| error.description.into_owned()));
    let config = config.map_err(|why| omit(format!("{why}; the stream is left out"))).ok()?;
    let consumers = named.consumers.iter().filter_map(|(name, lives)| {
        let Definition { identity, servers, config: of_consumer } = lives.current()?.clone();
        let checked = consumer_config(name, of_consumer, &config);
        let config = checked.map_err(|why| omit(format!("consumer {name} is left out: {why}"))).ok()??;
        Some(Definition { identity, servers, config })
    });
    let consumers = consumers.collect();
    Some(FormerStream { account: account.to_owned(), definition: Definition { identity, servers, config }, consumers })
}

/// `None` for a consumer that [`consumers::read`] passes over too.
fn consumer_config(name: &str, config: Value, stream: &StreamConfig) -> Result<Option<ConsumerConfig>, String> {
    let mut config: ConsumerConfig = serde_json::from_value(config).map_err(|error| error.to_string())?;
    name.clone_into(&mut config.name);
    // The stream may have got another number of replicas since.
    let is_bound = config.num_replicas != 0 && stream.retention != RetentionPolicy::Limits;
    if is_bound || config.num_replicas > stream.num_replicas {
        config.num_replicas = stream.num_replicas;
    }
    if config.direct {
        return Ok(None);
    }
    match config.checked(stream, None, &ConsumerCeilings::default(), false) {
        Err(error) if error == errors::DELIVER_CYCLE => Ok(None),
        checked => checked.map(Some).map_err(|error| error.description.into_owned()),
    }
}
