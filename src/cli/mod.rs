//! The executable: its command line, and the commands beside serving.
//!
//! [`launch`] goes from arguments to exit code. [`store_tool`] is `leat store`, [`migrate`] is `leat migrate`,
//! [`redrive`] is `leat redrive`, [`backup`] is `leat backup` and `leat restore`,
//! [`check`] is `leat check`, [`generate`] is `leat generate`, and [`manual`] has the pages
//! for operators.
//!
//! [`parse()`] makes a [`Command`] of the arguments. It owns the table of flags, most of which come from the tables of
//! keys of the configuration file, and by it reads arguments in Go's style and writes the help text. It never acts: it
//! reads the configuration file, but sends nothing and prints nothing, so that every outcome is a value a test can look
//! at. (The signal command lives in [`signal`] and is run by `main`.)

mod arguments;
mod backup;
mod check;
mod converted;
mod flags;
mod generate;
mod help;
pub mod launch;
pub mod manual;
pub(crate) mod migrate;
mod parse;
mod redrive;
mod remote;
pub(crate) mod signal;
pub(crate) mod store;
pub mod store_tool;
#[cfg(test)]
mod streaming_tests;
#[cfg(test)]
mod tests;

pub(crate) use parse::parse;

use crate::config::Options;
use signal::SignalCommand;
use store::StoreCommand;

/// True if there is a flag with this name (without dashes).
#[cfg(test)]
pub(crate) fn has_flag(name: &str) -> bool {
    flags::find(name).is_some()
}

/// Command of the user.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Command {
    /// Run a server. The warnings are to be logged once there is a log.
    Run {
        /// Checked options.
        options: Box<Options>,
        /// One line for each flag or key that was accepted but has no effect or is unwise.
        warnings: Vec<String>,
    },
    /// Say whether this host is fit for a server with these options.
    Check(Box<Options>),
    /// Make shell completions or manual pages.
    Generate(generate::Product),
    /// The configuration file passed its test. Print this to standard error and exit with success.
    Tested(String),
    /// Send a signal to a running server.
    Signal(SignalCommand),
    /// Look at a stopped store.
    Store(StoreCommand),
    /// Move the streams of a running server into a running Leat.
    Migrate(Box<migrate::Arguments>),
    /// List dead letters, or send them back.
    Redrive(Box<redrive::Arguments>),
    /// Have a backup written now, or look at one.
    Backup(Box<backup::Arguments>),
    /// Bring streams back from one.
    Restore(Box<backup::RestoreArguments>),
    /// Print this and exit with success.
    Help(String),
}

/// Error of the command line: one line for standard error, or one for each error of a configuration file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("leat: {reason}")]
pub(crate) struct CliError {
    /// Without the program's name.
    reason: String,
    exit_code: u8,
}

impl CliError {
    /// Exit code of a refused start.
    pub(crate) const EXIT_CODE: u8 = 1;

    fn new(text: impl Into<String>) -> Self {
        Self { reason: text.into(), exit_code: Self::EXIT_CODE }
    }

    /// The arguments of a subcommand make no sense, which has another exit code than what it may find, such as damage.
    fn usage(text: impl Into<String>) -> Self {
        Self { reason: text.into(), exit_code: 2 }
    }
}
