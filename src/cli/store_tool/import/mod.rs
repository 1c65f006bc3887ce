//! Streams of a stopped nats-server come into a store, and channels of nats-streaming-server ([`channels`]): by
//! `leat store import`, or when a server is started on their directory ([`first_start`]).
//!
//! ```text
//! directory of nats-server                        a server in this process, for as long as it takes
//!   found     which streams there are
//!   stream    what is in one  ── archive ──>        $JS.API.STREAM.RESTORE
//!     index     what its last stop has noted      broker  starts and ends it
//!     blocks    records of messages               client  speaks to it
//!     consumers
//! ```
//!
//! So a stream comes in as it does from a client with a snapshot, and is checked in the same way. No file of the other
//! server is ever written, and none is read while it runs ([`lock`]). What is damaged there is told with its place
//! ([`report`]), and the rest is taken. A store that is made beside those files appears whole or not at all
//! ([`staging`]), and remembers them ([`survey`]). The streams of a cluster need more ([`node`]), and those of
//! MQTT are converted ([`mqtt`]).

mod batch;
mod blocks;
mod broker;
mod channel_files;
mod channels;
mod cipher;
mod client;
mod consumers;
mod first_start;
mod found;
#[cfg(test)]
mod fuzz;
mod lock;
mod mqtt;
mod node;
mod offline_store;
mod packed;
mod report;
mod schedules;
mod staging;
mod stream;
mod survey;
mod tail;
#[cfg(test)]
mod tests;

use std::fmt;
use std::fs::DirBuilder;
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;

use serde::{Deserialize, Serialize};
use serde_json::json;

pub(crate) use self::channels::ChannelLog;
pub(crate) use self::first_start::plan as plan_import;
pub(crate) use self::offline_store::OfflineStore;

use self::broker::Broker;
use self::client::Client;
use self::consumers::Consumer;
use self::found::Found;
use self::node::ClusterNode;
use self::report::{Event, Printed, Report};
use self::staging::{Progress, Staging};
use self::stream::{Damages, Stored};
use self::survey::Survey;
use super::describe::count;
use super::directory::{StoreDirectory, Unusable, key_for, key_of_environment};
use crate::config::jetstream::is_valid_name;
use crate::config::{DEFAULT_ACCOUNT, IoMethod, Options, Secret};
use crate::host;
use crate::io::disk::encryption::Keys;
use crate::io::disk::store_directory;
use crate::jetstream::conversion::Part;
use crate::jetstream::legacy::StreamCopy;
use crate::server::persistence::{KEY_OF_STREAMING, key_in_environment, store_of_reference};

/// Chunks that wait for their way.
const CHUNKS_WAITING: usize = 16;

/// `leat store import`: takes all that is in `from` into the store `to`, and tells of each stream or channel. Returns
/// whether all of all came.
///
/// # Errors
/// There are no streams, or no store; or `out` cannot be written.
pub(super) fn import(from: &Path, to: &Path, is_for_cluster: bool, out: &mut impl Write) -> Result<bool, Failure> {
    staging::finish(to)?;
    let mut old = OldStore::find(from).map_err(|error| Unusable::at(from, error))?;
    if old.is_empty() && !is_for_cluster {
        return Err(Failure::Other(format!(
            "{}: there are no streams of nats-server and no channels of nats-streaming-server in this directory",
            from.display()
        )));
    }
    old.set_stream_keys(key_of_environment().into_iter().collect());
    old.channel_key = key_in_environment(KEY_OF_STREAMING);
    if let Err(in_use @ Unusable::InUse(..)) = StoreDirectory::open(to) {
        return Err(in_use.into());
    }
    lock::check(from)?;
    let mut report = Printed::new(out);
    if let Some(caveat) = old.cluster_caveat(is_for_cluster) {
        report.tell(Event::Note, format_args!("{caveat}"))?;
    }
    let has_store = store_directory::StoreDirectory::exists(to);
    if is_for_cluster && has_store {
        return Err(format!("{} has a store already, and --cluster makes a new one", to.display()).into());
    }
    let mut destination = Destination { is_for_cluster, ..Destination::of_command(to) };
    // A new store gets as many logs as a server would give it here.
    host::prepare(&mut destination.server).map_err(|problem| problem.to_string())?;
    let is_beside = lock::is_same(from, to);
    // The cluster would take half a store for all that this node had.
    if (is_beside || is_for_cluster) && !has_store {
        DirBuilder::new().recursive(true).mode(store_directory::DIRECTORY_MODE).create(to).map_err(path_error(to))?;
        let staging = Staging::lock(to, &Survey::of(to, if is_beside { &old.streams } else { &[] })?)?;
        staging.begin()?;
        destination.path.clone_from(&staging.path);
        let outcome = old.import(&destination, &mut report).and_then(|()| Ok(staging.commit()?));
        outcome.and(staging.discard().map_err(Failure::Other))?;
    } else {
        old.import(&destination, &mut report)?;
    }
    Ok(report.is_whole)
}

/// What the other server has left in its directory.
struct OldStore {
    directory: PathBuf,
    /// In the order of their import.
    streams: Vec<Found>,
    /// The keys that they may be encrypted with.
    stream_keys: Vec<Secret>,
    has_channels: bool,
    /// The key of the payloads in channels.
    channel_key: Option<Secret>,
}

/// The store that takes it.
struct Destination {
    path: PathBuf,
    keys: Keys,
    /// The server that will open the store, whose cores and sizes it gets.
    server: Options,
    /// If there is this, all that the store has comes from an interrupted import of the same files.
    progress: Option<Progress>,
    /// That server takes the place of a node in its cluster.
    is_for_cluster: bool,
}

impl Destination {
    fn of_command(path: &Path) -> Self {
        let server = Options { io: Some(IoMethod::Epoll), ..Options::default() };
        Self {
            path: path.to_owned(),
            keys: Keys { key: key_for(path), previous: None },
            server,
            progress: None,
            is_for_cluster: false,
        }
    }
}

impl fmt::Display for OldStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let channels = self.has_channels.then(|| "the channels of nats-streaming-server".to_owned());
        let streams = self.streams.len() as u64;
        let streams =
            (streams > 0 || !self.has_channels).then(|| format!("{} of nats-server", count(streams, "stream")));
        f.write_str(&channels.into_iter().chain(streams).collect::<Vec<_>>().join(" and "))
    }
}

impl OldStore {
    fn find(directory: &Path) -> io::Result<Self> {
        let mut streams = found::streams(directory)?;
        streams.sort_by_key(|stream| stream.account != DEFAULT_ACCOUNT);
        let has_channels = store_of_reference(directory).is_some();
        Ok(Self { directory: directory.to_owned(), streams, stream_keys: Vec::new(), has_channels, channel_key: None })
    }

    fn is_empty(&self) -> bool {
        self.streams.is_empty() && !self.has_channels
    }

    /// `keys` are tried in this order on what is encrypted.
    fn set_stream_keys(&mut self, keys: Vec<Secret>) {
        self.streams.iter_mut().for_each(|stream| stream.keys.clone_from(&keys));
        self.stream_keys = keys;
    }

    fn is_of_cluster(&self) -> bool {
        !found::raft_groups(&self.directory).is_empty()
    }

    /// What the directory may lack, if it is that of one node of a cluster and the others do not make up for that.
    fn cluster_caveat(&self, is_for_cluster: bool) -> Option<String> {
        let lacks = if self.is_of_cluster() && !is_for_cluster {
            "it lacks the streams and consumers that only other nodes have, and may lack the latest messages, \
             acknowledgements and deletions"
        } else if channel_files::server_info(&self.directory).is_ok_and(|info| !info.node_id.is_empty()) {
            "it lacks all subscriptions, which are in the Raft log, and may lack the latest messages"
        } else {
            return None;
        };
        Some(format!("{} is the directory of one node of a cluster: {lacks}", self.directory.display()))
    }

    fn import(&self, to: &Destination, report: &mut dyn Report) -> Result<(), Failure> {
        if self.has_channels {
            channels::import(&self.directory, self.channel_key.as_ref(), to, report)?;
        }
        let mut damages = Damages::default();
        let node = to
            .is_for_cluster
            .then(|| ClusterNode::open(&self.directory, &self.stream_keys, &mut damages))
            .transpose()?;
        report.damages(&damages)?;
        let mut complete = to.progress.as_ref().map_or(0, Progress::read).min(self.streams.len());
        let earlier =
            node.iter().flat_map(|node| self.streams[..complete].iter().map(|stream| look_again(node, stream)));
        let mut copies = earlier.collect::<Result<Vec<_>, _>>()?;
        // The default account has streams only where there is no other one.
        let is_default = |stream: &Found| stream.account == DEFAULT_ACCOUNT;
        for streams in self.streams[complete..].chunk_by(|one, other| is_default(one) == is_default(other)) {
            let broker = Broker::start(to, streams.iter().map(|stream| &*stream.account))?;
            for stream in streams {
                if node.is_some() || !mqtt::is_converted(&self.streams, stream) {
                    if to.progress.is_some() {
                        forget(&broker, &stream.account, &stream.name).map_err(|error| lost(&error))?;
                    }
                    copies.extend(take(&broker, stream, node.as_ref(), report)?);
                }
                match Part::of(&stream.name) {
                    Some(Part::Sessions) if node.is_some() => mqtt::tell_of_cluster(stream, report)?,
                    Some(Part::Sessions) => mqtt::take(&broker, &self.streams, &stream.account, to, report)?,
                    _ => {}
                }
                complete += 1;
                to.progress.iter().try_for_each(|progress| progress.write(complete))?;
            }
        }
        Ok(node.map_or(Ok(()), |node| node.leave(copies, to))?)
    }
}

/// What is to be said of a candidate that an interrupted import has taken.
fn look_again(node: &ClusterNode, found: &Found) -> Result<StreamCopy, String> {
    let (stored, mut copy) = node.candidate(found, &mut Damages::default())?;
    let mut damages = Damages::default();
    stored.archive(&mut damages, &mut |_| true);
    copy.is_damaged |= damages.count() > 0;
    Ok(copy)
}

/// Deletes a stream that an interrupted import may have left without some of its consumers.
fn forget(broker: &Broker, account: &str, name: &str) -> io::Result<()> {
    // No stream has such a name, and it may end the protocol line.
    if !is_valid_name(name) {
        return Ok(());
    }
    // Mostly the answer is that there is none. If one stays, its restore is refused.
    broker.connect(account)?.ask(&format!("$JS.API.STREAM.DELETE.{name}"), b"").map(drop)
}

/// Makes the text of an error with a file or folder.
fn path_error(path: &Path) -> impl Fn(io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}

/// Why nothing, or no more, is taken.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("{0}")]
    Other(String),
    #[error("the output cannot be written: {0}")]
    Output(#[from] io::Error),
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self::Other(why)
    }
}

impl From<Unusable> for Failure {
    fn from(why: Unusable) -> Self {
        Self::Other(why.to_string())
    }
}

/// Takes a stream into the store, and tells what has become of it. Returns what is to be said of it if it has come as a
/// candidate.
fn take(
    broker: &Broker,
    found: &Found,
    node: Option<&ClusterNode>,
    report: &mut dyn Report,
) -> Result<Option<StreamCopy>, Failure> {
    let mut damages = Damages::default();
    let mut opened = match node {
        Some(node) => node.candidate(found, &mut damages).map(|(stored, copy)| (stored, Some(copy))),
        None => Stored::open(found, &mut damages).map(|stored| (stored, None)),
    };
    let outcome = match &mut opened {
        Ok((stored, copy)) => restore(broker, found, stored, copy.as_mut(), &mut damages),
        Err(why) => Err(why.clone()),
    };
    report.damages(&damages)?;
    match &outcome {
        Ok(what) => report.tell(Event::Taken, format_args!("{found}: {what}"))?,
        Err(why) => report.tell(Event::LeftOut, format_args!("{found}: left out: {why}"))?,
    }
    if let Ok((Stored { replicas: replicas @ 2.., .. }, None)) = &opened {
        report.tell(Event::Note, format_args!("{found}: it had {replicas} replicas, and has 1 now"))?;
    }
    Ok(outcome.and(opened).ok().and_then(|(_, copy)| copy))
}

/// Returns what the store has of the stream now, in words, or why it has not got it.
fn restore(
    broker: &Broker,
    found: &Found,
    stored: &Stored,
    copy: Option<&mut StreamCopy>,
    damages: &mut Damages,
) -> Result<String, String> {
    let before = damages.count();
    let mut client = broker.connect(&found.account).map_err(|error| lost(&error))?;
    let (State { messages, mut consumer_count }, sent) =
        send(&mut client, &stored.config.name, &stored.config, |push| stored.archive(damages, push))?;
    // The consumers of a candidate are in `copy` alone.
    if let Some(copy) = copy {
        copy.is_damaged |= damages.count() > before;
        consumer_count = copy.consumers.len() as u64;
    }
    for consumer in stored.new_consumers() {
        match begin(&mut client, &stored.config.name, consumer) {
            Ok(()) => consumer_count += 1,
            Err(why) => damages.omit(&found.path, format_args!("consumer {} is left out: {why}", consumer.name)),
        }
    }
    let gone = match sent.saturating_sub(messages) {
        0 => String::new(),
        gone => format!("; {gone} more had expired or were beyond its limits"),
    };
    Ok(format!("{}, {}{gone}", count(messages, "message"), count(consumer_count, "consumer")))
}

fn lost(error: &io::Error) -> String {
    format!("the server that takes it does not answer: {error}")
}

#[derive(Deserialize)]
struct Answer {
    error: Option<AnswerError>,
    #[serde(default)]
    deliver_subject: String,
    #[serde(default)]
    state: State,
}

#[derive(Deserialize)]
struct AnswerError {
    description: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct State {
    messages: u64,
    consumer_count: u64,
}

fn read(answer: &[u8]) -> Result<Answer, String> {
    let answer: Answer =
        serde_json::from_slice(answer).map_err(|error| format!("an answer makes no sense: {error}"))?;
    match answer.error {
        Some(error) => Err(error.description),
        None => Ok(answer),
    }
}

/// Has a consumer begin where its configuration says.
fn begin(client: &mut Client, stream: &str, consumer: &Consumer) -> Result<(), String> {
    let request = json!({ "stream_name": stream, "config": consumer.config }).to_string();
    let answer = client.ask(&format!("$JS.API.CONSUMER.CREATE.{stream}.{}", consumer.name), request.as_bytes());
    read(&answer.map_err(|error| lost(&error))?).map(drop)
}

/// Sends a stream, whose `archive` hands on its chunks. Returns what the store has of it and what `archive` has returned, or why
/// the store has not got it.
fn send<T: Send>(
    client: &mut Client,
    name: &str,
    config: &impl Serialize,
    archive: impl FnOnce(&mut dyn FnMut(Vec<u8>) -> bool) -> T + Send,
) -> Result<(State, T), String> {
    let request = json!({ "config": config }).to_string();
    let begun = client.ask(&format!("$JS.API.STREAM.RESTORE.{name}"), request.as_bytes());
    let to = read(&begun.map_err(|error| lost(&error))?)?.deliver_subject;
    thread::scope(|scope| {
        let (sender, chunks) = mpsc::sync_channel(CHUNKS_WAITING);
        let reader = scope.spawn(move || archive(&mut |chunk| sender.send(chunk).is_ok()));
        // The channel goes with this closure, so that the other thread ends too if this one has failed.
        let send_all = move || {
            for chunk in chunks {
                if let Some(refusal) = client.send(&to, &chunk).map_err(|error| lost(&error))? {
                    return read(&refusal);
                }
            }
            read(&client.finish(&to).map_err(|error| lost(&error))?)
        };
        let outcome = send_all();
        let sent = reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        Ok((outcome?.state, sent))
    })
}
