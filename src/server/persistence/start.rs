//! Starts the service: opens the store, and makes an instance for each shard.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::losses::{Findings, Losses};
use super::outlet::{VERIFY, stream_name};
use super::service::Persistence;
use crate::base::clock::Clock;
use crate::config::streaming::StoreType;
use crate::config::{self, Secret};
use crate::host::{self, Problem, predecessor};
use crate::io::disk::encryption::Keys;
use crate::io::disk::in_place::Overwrites;
use crate::io::disk::layout::IMPORTED;
use crate::io::disk::log_directory::{LogDirectory, LogReader};
use crate::io::disk::store_directory::{StoreDirectory, Unusable};
use crate::io::driver::ServicePlan;
use crate::jetstream;
use crate::shard::service::Service;
use crate::storage::log::recovery::Refusal;
use crate::storage::log::segments::Sizes;
use crate::storage::log::{FreeSpace, LogId, StoreId};
use crate::storage::shared::{Places, SharedLog, delete_set_aside};
use crate::storage::store::{self, Opened, Store};
use crate::streaming::{self, report};

/// Why the service cannot start.
#[derive(Debug, thiserror::Error)]
pub enum CannotStart {
    /// The directory of the store.
    #[error("{0}")]
    Directory(Unusable),
    /// There is a store of the reference; the directory, and what has been found in it.
    #[error(
        "{0} holds a store of nats-streaming-server ({1}); choose another directory, and take its channels in with: \
         leat store import {word} --store_dir DIR",
        word = shell_word(.0)
    )]
    Foreign(PathBuf, PathBuf),
    /// One directory for NATS Streaming and another one for JetStream.
    #[error(
        "NATS Streaming and JetStream share one store, and are told two directories: {0} and {1}; name one of them"
    )]
    TwoDirectories(PathBuf, PathBuf),
    /// Its key: NATS Streaming and JetStream have different ones.
    #[error("NATS Streaming and JetStream share one store, and are given two encryption keys; give one of them")]
    TwoKeys,
    /// It is to be encrypted without a key.
    #[error("encryption is asked for without a key; set {KEY_OF_STREAMING} in the environment, or encryption_key")]
    NoKey,
    /// One of its logs.
    #[error("{0}: {1}")]
    Log(PathBuf, Refusal),
    /// It belongs to another service.
    #[error("{0}")]
    WrongStore(streaming::WrongStore),
    /// The limits of this process.
    #[error("{0}")]
    Limit(Problem),
    /// Threads, or randomness.
    #[error("{0}")]
    Io(io::Error),
    /// The process is to end.
    #[error("the recovery was ended by a signal")]
    Ending,
}

/// The protocols that are to be served, with their settings.
#[derive(Clone, Copy)]
pub(crate) struct Protocols<'a> {
    pub(crate) streaming: Option<&'a config::streaming::Options>,
    pub(crate) jetstream: Option<&'a config::jetstream::Options>,
}

impl Protocols<'_> {
    /// Begins the log lines about the store.
    pub(crate) fn label(&self) -> &'static str {
        if self.streaming.is_some() { "STREAM" } else { "JetStream" }
    }

    /// Where the files of the store are, which all protocols share; `None` if there are none.
    pub(crate) fn directory(&self) -> Result<Option<PathBuf>, CannotStart> {
        let of_streaming = self.streaming.filter(|options| options.store == StoreType::File);
        match (of_streaming, self.jetstream) {
            (None, None) => Ok(None),
            (Some(streaming), None) => Ok(Some(streaming.directory())),
            (None, Some(jetstream)) => Ok(Some(jetstream.directory())),
            (Some(streaming), Some(jetstream)) => match (&streaming.dir, &jetstream.store_dir) {
                (Some(dir), Some(store_dir)) if dir != store_dir => {
                    Err(CannotStart::TwoDirectories(dir.clone(), store_dir.clone()))
                }
                (None, Some(store_dir)) => Ok(Some(store_dir.clone())),
                _ => Ok(Some(streaming.directory())),
            },
        }
    }

    /// The keys of the store, which all protocols share.
    pub(crate) fn keys(&self) -> Result<Keys, CannotStart> {
        let of_environment = key_in_environment(KEY_OF_STREAMING);
        let of_streaming = match self.streaming {
            Some(options) => options.key(of_environment).map_err(|_| CannotStart::NoKey)?,
            None => None,
        };
        let of_jetstream = self.jetstream.and_then(|options| options.key.clone());
        if of_streaming.is_some() && of_jetstream.is_some() && of_streaming != of_jetstream {
            return Err(CannotStart::TwoKeys);
        }
        let previous = self.jetstream.and_then(|options| options.previous_key.clone());
        Ok(Keys { key: of_streaming.or(of_jetstream), previous })
    }
}

/// The variable of the environment with the key of nats-streaming-server.
pub(crate) const KEY_OF_STREAMING: &str = "NATS_STREAMING_ENCRYPTION_KEY";

/// A key that the environment has under this name.
pub(crate) fn key_in_environment(name: &str) -> Option<Secret> {
    std::env::var(name).ok().filter(|key| !key.is_empty()).map(Secret::new)
}

/// An instance for each of `shards` shards.
///
/// # Errors
/// Why not.
pub(crate) fn start(
    protocols: Protocols<'_>,
    of_store: store::Options,
    shards: u16,
    options: &config::Options,
) -> Result<Vec<ServicePlan>, CannotStart> {
    let label = protocols.label();
    if let Some(options) = protocols.streaming {
        tracing::info!("STREAM: Starting NATS Streaming [{}]", options.cluster_id);
        tracing::info!("STREAM: Recovering the state...");
    }
    let clock = Clock::start();
    let (mut added, mut losses) = (0, Vec::new());
    let (mut stores, directory) = match protocols.directory()? {
        None => (in_memory(of_store, shards)?, None),
        Some(path) => {
            if let Some(found) = store_of_reference(&path) {
                return Err(CannotStart::Foreign(path, found));
            }
            let of_store = with_allowed_sizes(of_store)?;
            let waiting = |why: &Unusable| tracing::info!("{label}: {why}, waiting for it to end");
            let keys = protocols.keys()?;
            let mut directory = StoreDirectory::open_with_retries(&path, shards, &options.data_dirs, &keys, waiting)
                .map_err(CannotStart::Directory)?;
            // The cores of an import say nothing of the server that will use the store.
            if protocols.jetstream.is_none_or(|options| !options.is_importing) {
                let before = directory.logs().len();
                directory.grow(shards).map_err(CannotStart::Directory)?;
                added = directory.logs().len() - before;
                if added > 0 {
                    tracing::info!("{label}: The store has grown from {before} to {} logs", directory.logs().len());
                }
            }
            for oddity in directory.oddities() {
                tracing::warn!("{label}: {oddity}");
            }
            if directory.is_world_accessible() {
                let remedy = format!("restrict its permissions with: chmod -R go= {}", shell_word(&path));
                tracing::warn!("{label}: {} is open to all users of this machine; {remedy}", path.display());
            }
            let copying = directory.logs().iter().find_map(|log| match log.overwrites() {
                Overwrites::Elsewhere(name) => Some((log.path(), name)),
                _ => None,
            });
            if let Some((log, name)) = copying {
                let what = "where an overwrite needs new space: when the disk is full, nothing is acknowledged";
                tracing::warn!("{label}: {} is on {name}, {what}; keep space free", log.display());
            }
            if protocols.jetstream.is_some() {
                tracing::info!("JetStream: Store Directory: {:?}", path.display().to_string());
            }
            let opened = in_files(label, &clock, &directory, of_store)?;
            losses = open_losses(label, &clock, &directory, &opened, options.recovery.accepts_loss);
            let stores = Vec::from_iter(opened.into_iter().map(|Opened { store, .. }| (store.log().id(), store)));
            if stores.iter().all(|(_, store)| store.streams().next().is_none()) && !path.join(IMPORTED).exists() {
                tell_of_nats_server(&path);
            }
            (stores, Some(Arc::new(directory)))
        }
    };
    let mut clock = clock.go_on_from(stores.iter().filter_map(|(_, store)| store.latest_time()).max());
    clock.read();
    if options.recovery.drops_set_aside {
        stores.iter_mut().for_each(|(log, store)| delete_set_aside(&clock, *log, store));
    }
    let assembled = assemble(&clock, protocols, stores, losses, added, shards)?;
    if let Some(options) = protocols.streaming {
        report::subjects(options).iter().for_each(|line| tracing::debug!("STREAM: {line}"));
        let place = protocols.directory()?;
        let lines = report::store(options, place.as_deref()).into_iter().chain(report::limits(&options.limits));
        lines.for_each(|line| tracing::info!("STREAM: {line}"));
    }
    let instances = assembled.into_iter().map(|(service, logs)| {
        let place = |log: LogId| Some((log, directory.as_ref()?.log(log)?.clone()));
        let logs = logs.into_iter().filter_map(place).collect();
        ServicePlan { service, clock: clock.clone(), logs, directory: directory.clone() }
    });
    Ok(instances.collect())
}

/// An instance, and its logs.
pub(crate) type Assembled = (Box<dyn Service + Send>, Vec<LogId>);

/// An instance for each of `shards` shards with the numbers of its logs, from all logs of a store, of which this start
/// has `added` the last ones. `losses` are in the same order, for logs with files.
///
/// # Errors
/// The store belongs to another service.
pub(crate) fn assemble(
    now: &Clock,
    protocols: Protocols<'_>,
    stores: Vec<(LogId, Store)>,
    mut losses: Vec<Losses>,
    added: usize,
    shards: u16,
) -> Result<Vec<Assembled>, CannotStart> {
    let mut logs = stores.into_iter().map(|(log, store)| SharedLog::new(log, store)).collect::<Vec<_>>();
    streaming::check_store(protocols.streaming, &logs).map_err(CannotStart::WrongStore)?;
    // Also without NATS Streaming: JetStream may serve the channels.
    streaming::pass_over_twins(&mut logs);
    let recovered = protocols.streaming.map(|options| streaming::Recovered::new(now, options, &mut logs, added));
    let mut recovered = recovered.transpose().map_err(CannotStart::WrongStore)?;
    if let Some(options) = protocols.jetstream {
        jetstream::choose_among_twins(now, options, &mut logs);
    }
    let streams = protocols.jetstream.map(|options| jetstream::known_streams(options, &logs)).unwrap_or_default();
    // The clock may be wrong. By the time that its cluster confirms a stream, it has been compared with those of the others.
    for known in streams.iter().filter(|known| known.stream.number.is_some()) {
        logs[usize::from(known.log.0)].store.streams.hold_aging(known.of, true);
    }
    let places = Arc::new(places(protocols, &logs, &streams, shards));
    let mut of_shards: Vec<Vec<SharedLog>> = (0..shards).map(|_| Vec::new()).collect();
    for log in logs {
        of_shards[usize::from(places.shard_of(log.id))].push(log);
    }
    let serves_streaming = protocols.streaming.is_some();
    let mut jetstream =
        protocols.jetstream.map(|options| jetstream::Instances::new(options, &places, streams, serves_streaming));
    let instances = of_shards.into_iter().zip(0..).map(|(mut logs, shard)| {
        let ids = logs.iter().map(|log| log.id).collect();
        let streaming = recovered.as_mut().map(|recovered| recovered.instance(now, &places, shard, &mut logs));
        let jetstream = jetstream.as_mut().map(|jetstream| jetstream.next(shard, &logs));
        let losses = logs
            .iter()
            .map(|log| losses.get_mut(usize::from(log.id.0)).map(std::mem::take).unwrap_or_default())
            .collect();
        (Box::new(Persistence::new(logs, losses, places.clone(), streaming, jetstream)) as Box<dyn Service + Send>, ids)
    });
    Ok(instances.collect())
}

/// Keeps every name where it is. What is served comes last, and so decides.
fn places(protocols: Protocols<'_>, logs: &[SharedLog], streams: &[jetstream::Known], shards: u16) -> Places {
    // Also of a replica that has lost its name to damage: its group must not get a second one in another log.
    let groups = || logs.iter().flat_map(|log| log.replicas().map(|(_, group)| (group.place, log.id)));
    let channels = streaming::Recovered::channels(logs).map(|(name, log)| (Places::hash(name.as_bytes()), log));
    let restoring = protocols.jetstream.into_iter().flat_map(|options| jetstream::restoring_streams(options, logs));
    let place = |known: &jetstream::Known| (known.key.hash, known.log);
    let channels = groups().chain(channels).chain(streams.iter().filter(|known| known.key.is_channel).map(place));
    let streams = groups().chain(restoring).chain(streams.iter().filter(|known| !known.stream.is_channel).map(place));
    Places::new(logs.len() as u16, shards, channels).with_streams(logs, streams)
}

/// What a store of nats-streaming-server has left in a directory without a store of this server.
pub(crate) fn store_of_reference(path: &Path) -> Option<PathBuf> {
    let is_file = |path: &Path, name: &str| path.join(name).is_file();
    if StoreDirectory::exists(path) {
        return None;
    }
    if let Some(name) = ["server.dat", "clients.dat"].into_iter().find(|name| is_file(path, name)) {
        return Some(name.into());
    }
    // What cannot be read is for those who open the directory.
    let mut folders = std::fs::read_dir(path).ok()?.filter_map(Result::ok).map(|entry| entry.path());
    let channel = folders.find(|folder| ["subs.dat", "msgs.1.dat"].into_iter().any(|name| is_file(folder, name)))?;
    channel.file_name().map(PathBuf::from)
}

/// Says how streams come into this store, which has none, that nats-server has left in the same directory.
fn tell_of_nats_server(path: &Path) {
    let folders = |path: &Path| {
        let entries = std::fs::read_dir(path).into_iter().flatten().filter_map(Result::ok);
        entries.map(|entry| entry.path()).filter(|path| path.is_dir())
    };
    // The directory itself, or the folder in it that has the accounts.
    let accounts = [path.join("jetstream"), path.to_owned()].into_iter().flat_map(|above| folders(&above));
    let mut streams = accounts.flat_map(|account| folders(&account.join("streams")));
    if streams.any(|stream| stream.join("meta.inf").is_file()) {
        let (text, word) = (path.display(), shell_word(path));
        let how = format!("stop this server and run: leat store import {word} --store_dir {word}");
        tracing::warn!("JetStream: {text} has streams of nats-server, which are not served; to take them in, {how}");
    }
}

/// A path as a shell takes it.
pub(crate) fn shell_word(path: &Path) -> String {
    let text = path.to_string_lossy();
    // No path has a byte of zero, which alone cannot be quoted.
    shlex::try_quote(&text).map(Cow::into_owned).unwrap_or_default()
}

/// The same options, with segments as large as files may be.
fn with_allowed_sizes(mut of_store: store::Options) -> Result<store::Options, CannotStart> {
    let Sizes { min, max } = &mut of_store.log.sizes;
    let allowed = host::largest_file(u64::from(*min)).map_err(CannotStart::Limit)?;
    let allowed = u32::try_from(allowed).unwrap_or(u32::MAX);
    *max = (*max).min(allowed - allowed % *min);
    Ok(of_store)
}

/// A log for each shard that has no files.
fn in_memory(of_store: store::Options, shards: u16) -> Result<Vec<(LogId, Store)>, CannotStart> {
    let mut id = [0; 16];
    getrandom::fill(&mut id).map_err(|error| CannotStart::Io(io::Error::other(error)))?;
    Ok((0..shards).map(|log| (LogId(log), Store::in_memory(LogId(log), StoreId(id), of_store))).collect())
}

/// What each log has lost with its files, now or before.
fn open_losses(label: &str, now: &Clock, directory: &StoreDirectory, logs: &[Opened], accepts: bool) -> Vec<Losses> {
    let is_clustered = logs.iter().any(|Opened { store, .. }| store.streams().any(|of| store.replica(of).is_some()));
    let open = |(Opened { store, report }, place): (&Opened, &LogDirectory)| {
        let found = Findings { directory: place.path(), store, repairs: &report.repairs, now: now.time() };
        Losses::open(label, &found, is_clustered, accepts)
    };
    let mut all = Vec::from_iter(logs.iter().zip(directory.logs()).map(open));
    Losses::share(&mut all);
    all
}

/// The logs of a store, opened side by side.
fn in_files(
    label: &'static str,
    now: &Clock,
    directory: &StoreDirectory,
    of_store: store::Options,
) -> Result<Vec<Opened>, CannotStart> {
    let open = |log: LogId, place: &LogDirectory, free_space: Arc<FreeSpace>| {
        let mut reader = LogReader::new(place);
        let opened = Store::open(&mut reader, now, log, directory.id(), of_store);
        if predecessor::is_cancelled() {
            // Part of the log may not have been read.
            return Err(CannotStart::Ending);
        }
        let Opened { mut store, report } =
            opened.map_err(|refusal| CannotStart::Log(place.path().to_owned(), refusal))?;
        for repair in &report.repairs {
            let text = repair.describe(|stream| stream_name(&store, stream));
            let remedy = if repair.is_damage() { format!("; {VERIFY}") } else { String::new() };
            tracing::warn!("{label}: {}: {text}{remedy}", place.path().display());
        }
        if report.senseless > 0 {
            let (log, count) = (place.path().display(), report.senseless);
            tracing::error!("{label}: {log}: skipped {count} records that cannot be decoded; {VERIFY}");
        }
        store.share_free_space(free_space);
        if let Some(free) = place.free_bytes() {
            store.set_free_space(free);
        }
        Ok(Opened { store, report })
    };
    std::thread::scope(|scope| {
        let logs = directory.logs().iter().zip(0..);
        // The directory of a log may be a mount point.
        let mut file_systems = BTreeMap::<_, Arc<FreeSpace>>::new();
        let threads = logs.map(|(place, log)| {
            let free_space = Arc::clone(file_systems.entry(place.path().metadata()?.dev()).or_default());
            let open = move || open(LogId(log), place, free_space);
            std::thread::Builder::new().name("leat-open".into()).spawn_scoped(scope, open)
        });
        let threads = threads.collect::<Result<Vec<_>, _>>().map_err(CannotStart::Io)?;
        FreeSpace::connect(&Vec::from_iter(file_systems.into_values()));
        let ended = |_| CannotStart::Io(io::Error::other("a thread ended"));
        threads.into_iter().map(|thread| thread.join().map_err(ended)?).collect()
    })
}
