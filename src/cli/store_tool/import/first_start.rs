//! A server that is started on the directory of nats-server or nats-streaming-server imports what is there.
//!
//! | The directory has | The start |
//! |---|---|
//! | the other server's files, and no store | imports them, see [`staging`] |
//! | a store with the record of its import | is refused if those files have changed since, see [`survey`] |
//! | a store without such a record | goes on: whatever lies beside the store is not its business |
//!
//! A server with routes or gateways takes the place of a node in its cluster, see [`super::node`].
//!
//! Nobody watches a start. So where `leat store import` goes on and says what is missing, a start is refused, and names
//! that command: an application that does not find its stream would create an empty one.

use std::fmt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{RecvTimeoutError, bounded};
use indicatif::HumanBytes;

use super::blocks::Blocks;
use super::cipher::Keyring;
use super::found::{self, Found};
use super::report::{Event, Report};
use super::staging::{self, Staging};
use super::survey::{self, Survey};
use super::{Destination, Failure, OldStore, channel_files, lock, path_error, stream};
use crate::auth::AccessTable;
use crate::cli::store_tool::describe::count;
use crate::config::Options;
use crate::config::streaming::StoreType;
use crate::host::predecessor::{self, UNTIL_DRAINED, tried_while};
use crate::io::disk::layout::IMPORTED;
use crate::io::disk::log_directory::free_bytes;
use crate::io::disk::regular_file;
use crate::io::disk::store_directory::StoreDirectory;
use crate::server::control::Import;
use crate::server::persistence::{KEY_OF_STREAMING, key_in_environment, shell_word};
use crate::server::{store_directory, store_keys};

/// How often the log tells how far an import is.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// How soon a signal ends it.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// What a store needs beside its messages: a share for checkpoints and the ends of segments, and spare files for each
/// log.
const OVERHEAD_SHARE: u64 = 8;
const LOG_BYTES: u64 = 8 << 20;

/// The import that has to come before a server with these options opens its store, if one has to.
///
/// # Errors
/// Why the server must not start.
pub(crate) fn plan(options: &Options) -> Result<Option<Import>, String> {
    let Some(directory) = store_directory(options) else { return Ok(None) };
    let label = if options.streaming.is_some() { "STREAM" } else { "JetStream" };
    let refused = move |why| format!("{label}: Failed to start: {why}");
    let Some(import) = FirstStart::plan(options, &directory, label).map_err(refused)? else { return Ok(None) };
    Ok(Some(Box::new(move || import.run().map_err(refused))))
}

/// An import that has passed all checks.
struct FirstStart {
    label: &'static str,
    from: OldStore,
    to: Destination,
    staging: Staging,
    /// An estimate of the size of the store.
    store_bytes: u64,
}

impl FirstStart {
    fn plan(options: &Options, directory: &Path, label: &'static str) -> Result<Option<Self>, String> {
        staging::finish(directory)?;
        if StoreDirectory::exists(directory) {
            return check_unchanged(directory, label).map(|()| None);
        }
        let keys = store_keys(options).map_err(|error| error.to_string())?;
        let Some(mut from) = served_of(directory, options)? else {
            tell_of_default_directory(options);
            return Ok(None);
        };
        from.set_stream_keys(keys.key.iter().chain(&keys.previous).cloned().collect());
        let streaming = options.streaming.as_ref();
        from.channel_key = streaming.and_then(|options| options.key(key_in_environment(KEY_OF_STREAMING)).ok()?);
        let is_for_cluster = succeeds_node(&from, options);
        check_importable(&from, is_for_cluster)?;
        let command = command(directory, is_for_cluster);
        let survey = Survey::of(directory, &from.streams)?;
        let message_bytes = message_bytes(&from).map_err(|why| left_out(why, &command))?;
        let overhead = message_bytes / OVERHEAD_SHARE + options.cores.len() as u64 * LOG_BYTES;
        let store_bytes = message_bytes.saturating_add(overhead);
        let staging = Staging::lock(directory, &survey)?;
        let is_resumed = staging.can_resume(&keys);
        if !is_resumed {
            staging.discard()?;
        }
        check_space(directory, store_bytes.saturating_sub(staging::bytes_in(&staging.path)), is_for_cluster)?;
        if !is_resumed {
            staging.begin()?;
        }
        let how = if is_resumed { "Going on with the import of" } else { "Importing" };
        tracing::info!("{label}: {how} {from} in {} ({})", directory.display(), HumanBytes(message_bytes));
        tell_of_unserved_accounts(&from.streams, options);
        let progress = Some(staging.progress());
        let to = Destination { path: staging.path.clone(), keys, server: options.clone(), progress, is_for_cluster };
        Ok(Some(Self { label, from, to, staging, store_bytes }))
    }

    /// A signal does not wait for the import, whose thread ends with the process: a kill is safe at any point.
    fn run(self) -> Result<(), String> {
        let (label, path, expected) = (self.label, self.to.path.clone(), HumanBytes(self.store_bytes));
        let (done, outcome) = bounded(1);
        let work = thread::Builder::new().name("leat-import".to_owned()).spawn(move || done.send(self.import()));
        work.map_err(|error| format!("no thread for the import: {error}"))?;
        let begun = Instant::now();
        let mut told = begun;
        loop {
            match outcome.recv_timeout(LOOK_EVERY) {
                Ok(outcome) => break outcome?,
                Err(RecvTimeoutError::Disconnected) => return Err("the thread of the import has ended".to_owned()),
                Err(RecvTimeoutError::Timeout) if predecessor::is_cancelled() => {
                    return Err("the import was ended by a signal; the next start goes on with it".to_owned());
                }
                Err(RecvTimeoutError::Timeout) if told.elapsed() >= PROGRESS_EVERY => {
                    told = Instant::now();
                    let written = HumanBytes(staging::bytes_in(&path));
                    tracing::info!("{label}: Importing: {written} written, of about {expected}");
                }
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
        tracing::info!("{label}: The import is complete after {:.1} s", begun.elapsed().as_secs_f64());
        Ok(())
    }

    fn import(self) -> Result<(), String> {
        let Self { label, from, to, staging, .. } = self;
        let taken = from.import(&to, &mut Logged { label, command: command(&from.directory, to.is_for_cluster) });
        let outcome = taken.map_err(|failure| failure.to_string()).and_then(|()| staging.commit());
        // The other server may have to come back, and needs the space then.
        if outcome.is_err()
            && !predecessor::is_cancelled()
            && let Err(why) = staging.discard()
        {
            tracing::warn!("{label}: {why}");
        }
        outcome
    }
}

/// What there is in a directory for the protocols that are served; `None` if nothing.
fn served_of(directory: &Path, options: &Options) -> Result<Option<OldStore>, String> {
    if !directory.is_dir() {
        return Ok(None);
    }
    let mut old = OldStore::find(directory).map_err(path_error(directory))?;
    if options.jetstream.is_none() {
        old.streams.clear();
    }
    let serves_channels = options.streaming.as_ref().is_some_and(|streaming| streaming.store == StoreType::File);
    // Opening the store is refused then, with what to do.
    let is_foreign = old.has_channels && !serves_channels;
    // A node without streams may be the one that knows which there are.
    Ok(((!old.is_empty() || succeeds_node(&old, options)) && !is_foreign).then_some(old))
}

fn succeeds_node(old: &OldStore, options: &Options) -> bool {
    options.jetstream.is_some() && options.is_clustered() && old.is_of_cluster()
}

fn check_importable(from: &OldStore, is_for_cluster: bool) -> Result<(), String> {
    let directory = &from.directory;
    let record = directory.join(IMPORTED);
    if record.exists() {
        let (directory, record) = (directory.display(), shell_word(&record));
        return Err(format!(
            "{directory} was imported before, and the store that was made of it is gone; put that store back, or \
             import the old files again with: rm {record}"
        ));
    }
    // The other server may be on its way out.
    tried_while(UNTIL_DRAINED, |_| true, || lock::check(directory))?;
    if let Some(caveat) = from.cluster_caveat(is_for_cluster) {
        let command = command(directory, is_for_cluster);
        let join = if from.has_channels { "" } else { "start all nodes with their cluster blocks, or " };
        return Err(format!(
            "{caveat}; {join}give this server another directory, or import this one for a server alone with: {command}"
        ));
    }
    from.streams
        .iter()
        .try_for_each(|found| stream::key_of_stream(found).map(drop).map_err(|why| format!("{found}: {why}")))
}

/// Bytes of all messages with their heads, deleted ones too unless their file has been compacted.
fn message_bytes(from: &OldStore) -> Result<u64, String> {
    let mut sum = 0_u64;
    for found in &from.streams {
        sum = sum.saturating_add(Blocks::find(&found.path, &found.name, &Keyring::of(found))?.unpacked_bytes()?);
    }
    if from.has_channels {
        for (_, channel) in found::channels(&from.directory).map_err(path_error(&from.directory))? {
            // Of some only the index is left.
            for slice in
                channel_files::slices(&channel).map_err(path_error(&channel))?.iter().filter(|slice| slice.exists())
            {
                let file = regular_file::open_to_read(slice).and_then(|file| file.metadata());
                sum = sum.saturating_add(file.map_err(path_error(slice))?.len());
            }
        }
    }
    Ok(sum)
}

fn check_space(directory: &Path, needed: u64, is_for_cluster: bool) -> Result<(), String> {
    match free_bytes(directory).filter(|free| *free < needed) {
        None => Ok(()),
        Some(free) => Err(format!(
            "the import needs about {} in {}, where {} are free; make room, or import into a store on another disk \
             with: leat store import {} --store_dir DIR{}",
            HumanBytes(needed),
            directory.display(),
            HumanBytes(free),
            shell_word(directory),
            flag(is_for_cluster),
        )),
    }
}

/// A store would hide what the other server has stored since the import.
fn check_unchanged(directory: &Path, label: &str) -> Result<(), String> {
    let Some(record) = survey::record_in(directory)? else { return Ok(()) };
    let keep = format!("to serve this store without that, run: rm {}", shell_word(&directory.join(IMPORTED)));
    let streams = found::streams(directory).map_err(path_error(directory));
    let survey = streams.and_then(|streams| Survey::of(directory, &streams));
    let survey = survey.map_err(|why| format!("{why}; it may have been written since the import; {keep}"))?;
    let changed = survey.changed_since(&record);
    let directory = directory.display();
    let Some((first, others)) = changed.split_first() else {
        if !survey.is_empty() {
            tracing::info!(
                "{label}: The files of the former server in {directory} have been imported and are not used"
            );
        }
        return Ok(());
    };
    let server = if first.starts_with("channel") { "nats-streaming-server" } else { "nats-server" };
    let others =
        if others.is_empty() { String::new() } else { format!(" and {}", count(others.len() as u64, "other")) };
    Err(format!(
        "{server} has written to {directory} since the import ({first}{others}); to import its files again, without \
         what was stored here since, move log-* and store.* out of that directory; {keep}"
    ))
}

fn tell_of_unserved_accounts(streams: &[Found], options: &Options) {
    if options.access.operators.resolves_later() {
        return;
    }
    let access = AccessTable::new(options);
    for Found { account, .. } in streams.chunk_by(|one, other| one.account == other.account).map(|same| &same[0]) {
        if !access.accounts().values().any(|facts| *facts.name == **account && facts.storage.is_some()) {
            tracing::warn!(
                "JetStream: account {account:?} has no JetStream in this configuration; its streams are imported, and \
                 served when it has"
            );
        }
    }
}

/// nats-server's default is among the temporary files, where any user may have put anything: so that is not imported
/// unasked.
fn tell_of_default_directory(options: &Options) {
    let is_default = options.jetstream.as_ref().is_some_and(|jetstream| jetstream.store_dir.is_none());
    let theirs: PathBuf = std::env::temp_dir().join(found::DEFAULT_DIRECTORY);
    if is_default && options.store_dir.is_none() && found::streams(&theirs).is_ok_and(|streams| !streams.is_empty()) {
        let (text, word) = (theirs.display(), shell_word(&theirs));
        tracing::warn!(
            "JetStream: {text} has streams of nats-server, which are not served; to import them, use -sd {word}"
        );
    }
}

/// The command by which an operator takes what a start refuses.
fn command(directory: &Path, is_for_cluster: bool) -> String {
    format!("leat store import {0} --store_dir {0}{1}", shell_word(directory), flag(is_for_cluster))
}

fn flag(is_for_cluster: bool) -> &'static str {
    if is_for_cluster { " --cluster" } else { "" }
}

/// The refusal of a start that cannot take what `line` is about.
fn left_out(line: impl fmt::Display, command: &str) -> String {
    format!("{line}; nothing is imported; to take all the rest, run: {command}")
}

/// Tells the log, and ends the import when something is left out.
struct Logged {
    label: &'static str,
    /// By which the operator takes all the rest.
    command: String,
}

impl Report for Logged {
    fn tell(&mut self, event: Event, line: fmt::Arguments<'_>) -> Result<(), Failure> {
        let label = self.label;
        match event {
            Event::Taken => tracing::info!("{label}: Imported {line}"),
            Event::Note => tracing::warn!("{label}: {line}"),
            Event::Damage => tracing::error!("{label}: Damage found by the import: {line}"),
            Event::Omission | Event::LeftOut => return Err(left_out(line, &self.command).into()),
        }
        Ok(())
    }
}
