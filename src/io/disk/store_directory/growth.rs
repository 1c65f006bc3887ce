//! Adding logs to a store.
//!
//! 1. Each new log gets its directory, with copies of the key and of the identity as it is.
//! 2. `store.json` gets the new number of logs. This is the commit.
//! 3. The copies get it.
//!
//! A crash before the commit leaves *vacant* directories, which the next growth takes. After it, the next opening does
//! the third step. So no identity counts a log before that is on disk, and nothing is stored in a log before it is
//! counted: the highest number in any identity holds, and a log below it that is not there is lost.

use std::fs;
use std::path::Path;

use super::data_dirs::DataDir;
use super::{Oddity, StoreDirectory, Unusable, entries, has_name, linked, log_path, number_of, present_logs, was_used};
use crate::io::disk::identity::{self, Identity, IdentityFile, Lock, Named};
use crate::io::disk::layout::{self, IDENTITY, KEY, ON_ITS_WAY};
use crate::io::disk::log_directory::{LogDirectory, free_bytes};
use crate::storage::log::StoreId;

/// Free bytes that a new log needs. Its first files take an eighth; the other logs may count on the rest.
const ROOM_BYTES: u64 = 32 << 20;

impl StoreDirectory {
    /// Adds logs until there are so many and each data directory has one, before any is in use. What prevents that is among
    /// the oddities.
    ///
    /// # Errors
    /// A log that the store has cannot be written to.
    pub(crate) fn grow(&mut self, logs: u16) -> Result<(), Unusable> {
        let before = self.named.logs;
        let added = self.add(logs);
        // A commit that has failed may have reached `store.json`.
        if self.named.logs > before || added.is_err() {
            self.update_identities()?;
        }
        let why = match added {
            Ok(true) => None,
            Ok(false) => Some(format!("each further one needs {} MiB of free space", ROOM_BYTES >> 20)),
            Err(error) => Some(error.to_string()),
        };
        self.oddities.extend(why.map(|why| Oddity::TooFewLogs(self.named.logs, why)));
        let outside = self.data_dirs.logs_outside(self.named.logs);
        self.oddities.extend((outside > 0).then_some(Oddity::Outside(outside)));
        Ok(())
    }

    /// The first two steps. Returns whether there was room for all. If it is not known whether the commit has happened, the
    /// new logs stay unused.
    fn add(&mut self, logs: u16) -> Result<bool, Unusable> {
        let fitting = |dir: &Path| free_bytes(dir).map_or(u64::MAX, |free| free / ROOM_BYTES);
        let (dealt, is_enough) = self.data_dirs.deal(self.named.logs, logs, fitting);
        if !dealt.is_empty() {
            let named = Named { logs: self.named.logs + dealt.len() as u16, ..self.named };
            let added = (self.named.logs..).zip(dealt).map(|(log, dir)| self.prepare(log, dir));
            let (added, locks): (Vec<_>, Vec<_>) = added.collect::<Result<_, _>>()?;
            Identity::new(named).write(&self.path)?;
            self.named = named;
            self.logs.extend(added);
            self.locks.extend(locks.into_iter().flatten());
        }
        Ok(is_enough)
    }

    fn prepare(&self, log: u16, dir: &DataDir) -> Result<(LogDirectory, Option<Lock>), Unusable> {
        let directory = log_path(&self.path, log);
        self.data_dirs.create_log(&directory, dir, self.named.store)?;
        if !is_vacant(&directory, self.named.store) {
            return Err(Unusable::InTheWay(directory));
        }
        let lock = linked::claim(&self.path, &directory)?;
        Identity::new(self.named).write(&directory)?;
        if let Some(unlocked) = &self.unlocked {
            unlocked.file.write(&directory).map_err(|error| Unusable::Io(directory, error))?;
        }
        Ok((self.open_log(log)?, lock))
    }
}

/// Whether a path that is none of a store's logs can become one. It may be a mount point.
pub(crate) fn is_vacant(directory: &Path, store: StoreId) -> bool {
    let is_harmless = |name: &str| layout::is_in_log(name) || name == "lost+found";
    number_of(directory).is_some()
        && directory.parent().is_some_and(|path| linked::check_owner(path, directory).is_ok())
        && entries(directory).is_ok_and(|entries| entries.iter().all(|entry| has_name(entry, is_harmless)))
        && was_used(directory).is_ok_and(|was_used| !was_used)
        && identity::read(directory).is_ok_and(|told| !matches!(told, IdentityFile::Sound(it) if it.store != store))
}

/// Removes the copies from vacant directories. Nothing keeps them up to date, and a former key would open them.
pub(super) fn clear_vacant(path: &Path, named: Named) -> Result<(), Unusable> {
    let beyond = present_logs(path)?.into_iter().filter(|log| *log >= named.logs).map(|log| log_path(path, log));
    for directory in beyond.filter(|directory| is_vacant(directory, named.store)) {
        let is_copy = |name: &str| [IDENTITY, KEY].contains(&name.strip_suffix(ON_ITS_WAY).unwrap_or(name));
        for copy in entries(&directory)?.into_iter().filter(|entry| has_name(entry, is_copy)) {
            fs::remove_file(&copy).map_err(|error| Unusable::Io(copy, error))?;
        }
    }
    Ok(())
}
