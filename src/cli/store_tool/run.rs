//! From a command to text and an exit code.

use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use super::directory::StoreDirectory;
use super::dump;
use super::import::{Failure, import};
use super::inspect::inspect;
use super::verify::verify;
use super::{print, reading};
use crate::cli::store::StoreCommand;
use crate::storage::log::recovery::Files;

/// How a command has ended. The numbers are exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Exit {
    /// All is well.
    Sound = 0,
    /// Damage was found, or something was left out.
    Damaged = 1,
    /// The store cannot be opened, or the command makes no sense.
    Unusable = 2,
}

/// Carries out a command. Writes what it finds to `out`, and everything else to standard error.
pub(crate) fn run(command: &StoreCommand, out: impl Write) -> Exit {
    let mut out = BufWriter::with_capacity(64 << 10, out);
    let outcome = carry_out(command, &mut out).and_then(|exit| out.flush().map(|()| exit).map_err(Failure::Output));
    match outcome {
        Ok(exit) => exit,
        // Whoever was reading has seen enough.
        Err(Failure::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => Exit::Sound,
        Err(failure) => {
            eprintln!("leat: {failure}");
            Exit::Unusable
        }
    }
}

fn carry_out(command: &StoreCommand, out: &mut impl Write) -> Result<Exit, Failure> {
    match command {
        StoreCommand::Inspect { directory, json } => {
            let inspection = inspect(&StoreDirectory::open(directory)?)?;
            if *json {
                serde_json::to_writer_pretty(&mut *out, &inspection).map_err(io::Error::from)?;
                writeln!(out)?;
            } else {
                print::inspection(&inspection, out)?;
            }
            Ok(Exit::Sound)
        }
        StoreCommand::Import { directory, store_dir, cluster } => {
            Ok(if import(directory, store_dir, *cluster, out)? { Exit::Sound } else { Exit::Damaged })
        }
        StoreCommand::Verify { directory } => verify_and_tell(directory, out),
        StoreCommand::Dump { directory, stream, log, from, to } => {
            let directory = StoreDirectory::open(directory)?;
            let (log, stream) = dump::find(&directory, stream, *log)?;
            let lost = dump::dump(reading::open(&directory, log, &|_| {})?, stream, *from..=*to, out)?;
            if lost.is_empty() {
                return Ok(Exit::Sound);
            }
            eprintln!("leat: messages that cannot be read: {}", super::describe::ranges(&lost));
            Ok(Exit::Damaged)
        }
    }
}

fn verify_and_tell(path: &Path, out: &mut impl Write) -> Result<Exit, Failure> {
    let directory = StoreDirectory::open(path)?;
    let progress = progress(&directory);
    let verification = verify(&directory, &|bytes| progress.inc(bytes));
    progress.finish_and_clear();
    let verification = verification?;
    print::verification(&verification, out)?;
    Ok(if verification.damages() == 0 { Exit::Sound } else { Exit::Damaged })
}

/// A bar on standard error, if that is a terminal.
fn progress(directory: &StoreDirectory) -> ProgressBar {
    let sizes = directory.logs.iter().flat_map(|log| directory.files(*log, &|_| {}).slots().unwrap_or_default());
    let bar = ProgressBar::new(sizes.map(|(_, bytes)| bytes).sum());
    if let Ok(style) = ProgressStyle::with_template("{wide_bar} {bytes}/{total_bytes} {bytes_per_sec}") {
        bar.set_style(style);
    }
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}
