//! `leat backup` and `leat restore`. All but `backup now` go to the archive themselves, and need no server that has written it.

mod arguments;
mod channels;
mod now;
mod plan;
mod restore;
mod setback;
mod show;
mod streams;
mod ties;

use std::cell::Cell;
use std::io::{self, Write as _};
use std::rc::Rc;

use indicatif::{ProgressBar, ProgressStyle};

use self::arguments::{Action, Place};
pub(crate) use self::arguments::{Arguments, RestoreArguments};
pub(super) use self::arguments::{RESTORE_WORD, WORD, parse, parse_restore};
pub(super) use self::restore::run as restore;
use self::show::{remarks, text};
use super::remote::error::{Error, Result};
use super::remote::{self, printable};
use super::store_tool::describe::count;
use super::store_tool::key_of_environment;
use crate::backup::archive::Archive;
use crate::backup::catalog::{Catalog, Found, Standing};
use crate::backup::contents::Contents;
use crate::backup::names::Protocol;
use crate::backup::{self, Forgotten};
use crate::io::disk::encryption::Keys;

/// The bar on a terminal, and a line for each stream.
struct Progress {
    bar: ProgressBar,
    failures: Cell<u64>,
}

/// Carries out `leat backup`. The error is one line for standard error.
pub(super) fn run(Arguments { action }: &Arguments) -> Result<(), String> {
    let outcome = remote::block_on(async {
        match action {
            Action::Now { full, login } => now::run(login, *full).await,
            Action::List { json, place, selection } => {
                show::list(&Catalog::read(&*place.open()?, &selection.choice()).await?, *json)
            }
            Action::Verify { place, selection } => {
                let archive = place.open()?;
                show::verify(&archive, &Catalog::read(&archive, &selection.choice()).await?).await
            }
            Action::Forget { source, place } => {
                let Forgotten { lost, with_losses } = backup::forget_lost(&*place.open()?, source).await?;
                let (folders, streams) = (count(lost, "folder"), count(with_losses, "stream"));
                // It is done, whether or not anybody reads that.
                let _ = writeln!(
                    io::stdout(),
                    "{source}: {folders} of lost streams, and the lost changes of {streams}, will expire after the retention"
                );
                Ok(())
            }
        }
    });
    outcome.map_err(|error| printable(&error))
}

impl Place {
    fn open(&self) -> Result<Rc<Archive>> {
        Ok(Rc::new(Archive::open(&self.location()?, &Keys { key: key_of_environment(), previous: None })?))
    }
}

impl From<backup::Error> for Error {
    fn from(error: backup::Error) -> Self {
        let remedy = if matches!(error, backup::Error::Locked(_)) { "; set LEAT_STORE_KEY" } else { "" };
        format!("{error}{remedy}").into()
    }
}

/// What a stream or a channel is called.
fn title(Found { folder, point, .. }: &Found) -> String {
    printable(&match folder.source.protocol {
        Protocol::JetStream => format!("{} > {}", point.account, point.name),
        Protocol::Streaming => format!("channel {}", point.name),
    })
}

impl Progress {
    /// Begins with what the catalog could not find out.
    fn new<'a>(catalog: &Catalog, streams: impl IntoIterator<Item = &'a Found>) -> Self {
        let style = ProgressStyle::with_template("{wide_bar} {bytes}/{total_bytes} {bytes_per_sec} {eta}");
        let bar = ProgressBar::new(streams.into_iter().map(Contents::bytes).sum());
        let progress = Self { bar: bar.with_style(style.expect("it is well-formed")), failures: 0.into() };
        catalog.unreadable.iter().for_each(|(_, error)| progress.fail(&Error::from(error.clone()).text));
        for (found, others) in catalog.names().filter(|(holder, _)| holder.standing == Standing::Uncovered) {
            let why = match found.points {
                0 => "its first backup is not complete".to_owned(),
                _ => format!("it has no point before {}", text(found.first_time)),
            };
            let other = others.map(|other| other.date()).max();
            let other = other.map(|time| format!("; --at {} has another stream of that name", text(time)));
            progress.fail(&format!("{}: {why}{}", title(found), other.unwrap_or_default()));
        }
        progress
    }

    fn tell(&self, found: &Found, outcome: Result<String>) {
        match outcome {
            // The command goes on if nobody reads its lines.
            Ok(what) => self.bar.suspend(|| _ = writeln!(io::stdout(), "{}: {what}{}", title(found), remarks(found))),
            Err(error) => self.fail(&format!("{}: {error}", title(found))),
        }
    }

    fn fail(&self, line: &str) {
        self.failures.set(self.failures.get() + 1);
        self.warn(line);
    }

    fn warn(&self, line: &str) {
        self.bar.suspend(|| _ = writeln!(io::stderr(), "leat: {}", printable(line)));
    }

    fn end(self) -> Result<()> {
        self.bar.finish_and_clear();
        match self.failures.get() {
            0 => Ok(()),
            failures => Err(format!("{}, as above", count(failures, "failure")).into()),
        }
    }
}
