//! Tells a log that has lost all its segments from one that has never had any, by an empty file beside its directory.

use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};

use super::{Unusable, entries, log_path, number_of, was_used};
use crate::io::disk::layout::{NOTE, usage_mark_named, usage_mark_of};
use crate::io::disk::regular_file;
use crate::storage::log::LogId;

fn mark_of(directory: &Path) -> Option<PathBuf> {
    Some(directory.with_file_name(usage_mark_of(LogId(number_of(directory)?))))
}

/// Whether the directory of a log has a mark, and nothing of what was written.
pub(crate) fn is_emptied(directory: &Path) -> Result<bool, Unusable> {
    Ok(mark_of(directory).is_some_and(|mark| mark.exists()) && !was_used(directory)?)
}

/// For the directory of a log whose note is on disk. The log works without the mark, and the next start tries again.
pub(in crate::io::disk) fn mark(directory: &Path) {
    if let Some(mark) = mark_of(directory).filter(|mark| !mark.exists()) {
        let _ = regular_file::open(OpenOptions::new().write(true).create(true).truncate(false), 0, &mark);
    }
}

/// Marks those of so many logs of a store that have a note, which stays for good, and no others.
pub(super) fn review(path: &Path, logs: u16) -> Result<(), Unusable> {
    let used = Vec::from_iter((0..logs).filter(|log| log_path(path, *log).join(NOTE).exists()));
    used.iter().for_each(|log| mark(&log_path(path, *log)));
    for entry in entries(path)? {
        let log = entry.file_name().and_then(|name| usage_mark_named(name.to_str()?));
        if log.is_some_and(|LogId(log)| !used.contains(&log)) {
            // If it stays, starts report the loss again until the log is written to.
            let _ = fs::remove_file(entry);
        }
    }
    Ok(())
}
