//! Whether the directories of the backup and of tiering are there. A bucket is not asked.

use std::fs;

use crate::config::Options;
use crate::config::backup::Location;
use crate::host::{Finding, Problem, Verdict};
use crate::io::disk::log_directory::may_write;

pub(super) fn examine(options: &Options) -> impl Iterator<Item = Finding> {
    let archives = [("Backup", &options.recovery.backup), ("Tiering", &options.recovery.tiering)];
    archives.into_iter().filter_map(|(topic, archive)| {
        let Location::Directory(path) = &archive.as_ref()?.location else { return None };
        let remedy =
            "create or mount the directory, and let the server's user write in it; the server does not make it";
        let verdict = match fs::read_dir(path).and_then(|_| may_write(path)) {
            Ok(()) => Verdict::Fine(format!("{} is there", path.display())),
            Err(error) => Verdict::Warning(Problem::new(format!("{}: {error}", path.display()), remedy)),
        };
        Some(Finding::new(topic, verdict))
    })
}
