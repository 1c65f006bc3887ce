//! From arguments to exit code: what the executable does, also for programs that bring the broker along.

use std::io::Write;
use std::process::ExitCode;

use std::ffi::OsString;

use crate::base::sys;
use crate::cli::store_tool;
use crate::cli::{self, CliError, Command};
use crate::config::{LogFormat, Options};
use crate::host;
use crate::host::logging::{self, LogConfig, OpenLog};
use crate::server::control;

/// Runs the broker, or whatever else `arguments` (without the program's name) ask for.
#[must_use]
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    sys::survive_large_files();
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    // Where it cannot be hidden it is as with passwords, of which the manual warns.
    let _ = host::hide_values_of("encryption_key");
    match cli::parse(arguments.iter().cloned()) {
        Ok(Command::Run { options, warnings }) => serve(*options, &warnings, &|| read_again(&arguments)),
        Ok(Command::Signal(signal)) => exit_code(signal.send()),
        Ok(Command::Store(command)) => ExitCode::from(store_tool::run(&command, std::io::stdout().lock()) as u8),
        Ok(Command::Check(options)) => cli::check::run(*options, std::io::stdout().lock()),
        Ok(Command::Generate(product)) => exit_code(product.make()),
        Ok(Command::Migrate(arguments)) => exit_code(cli::migrate::run(&arguments)),
        Ok(Command::Redrive(arguments)) => exit_code(cli::redrive::run(&arguments)),
        Ok(Command::Backup(arguments)) => exit_code(cli::backup::run(&arguments)),
        Ok(Command::Restore(arguments)) => exit_code(cli::backup::restore(&arguments)),
        Ok(Command::Help(text)) => {
            // The reader may be `head`, and gone.
            let _ = writeln!(std::io::stdout(), "{}", text.trim_end());
            ExitCode::SUCCESS
        }
        Ok(Command::Tested(text)) => {
            eprintln!("{text}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            refuse(&error.reason, cli::parse::format_of_refusal(&arguments));
            ExitCode::from(error.exit_code)
        }
    }
}

/// The options as a start with these arguments would have them now, and its warnings: the file may be another one, and
/// flags keep their precedence over it.
fn read_again(arguments: &[OsString]) -> Result<(Options, Vec<String>), String> {
    match cli::parse(arguments.iter().cloned()) {
        Ok(Command::Run { options, warnings }) => Ok((*options, warnings)),
        Ok(_) => Err("the arguments do not start a server".to_owned()),
        Err(error) => Err(error.reason.replace('\n', "; ")),
    }
}

fn serve(mut options: Options, warnings: &[String], read_again: control::ReadAgain<'_>) -> ExitCode {
    // Before the log has a thread: some of what is prepared must happen while there is only one.
    let prepared = host::prepare(&mut options);
    let log = OpenLog::open(LogConfig::from(&options));
    // Not earlier: opening a FIFO waits for its reader, and a signal has to end that.
    let signals = control::signals::block();
    let logging = match log.and_then(OpenLog::install) {
        Ok(logging) => logging,
        Err(error) => return refuse(&error.to_string(), options.log_format),
    };
    match control::run(options, prepared, signals, warnings, &logging, read_again, store_tool::plan_import) {
        Ok(()) => ExitCode::SUCCESS,
        // The log has the line.
        Err(_) => ExitCode::from(CliError::EXIT_CODE),
    }
}

fn exit_code(outcome: Result<(), String>) -> ExitCode {
    outcome.map_or_else(|reason| refuse(&reason, LogFormat::Text), |()| ExitCode::SUCCESS)
}

fn refuse(reason: &str, format: LogFormat) -> ExitCode {
    match format {
        LogFormat::Text => eprintln!("leat: {reason}"),
        LogFormat::Json => eprint!("{}", logging::fatal_json_line(reason)),
    }
    ExitCode::from(CliError::EXIT_CODE)
}
