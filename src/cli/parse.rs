//! Arguments to a [`Command`]: flags are found, then the files are read, then the flags take effect.

use std::ffi::OsString;
use std::path::Path;

use super::arguments::{Arguments, FlagValue, last_value};
use super::flags::{self, Action, Effect};
use super::signal::SignalCommand;
use super::{CliError, Command, backup, check, generate, help, migrate, redrive, store};
use crate::cli::manual;
use crate::config::grammar::System;
use crate::config::{self, Loaded, LogFormat, Options, SecretOrigin, values};

/// Reads arguments, the program's name not among them.
pub(crate) fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Command, CliError> {
    let mut args = args.into_iter().peekable();
    if args.next_if(|first| first == store::WORD).is_some() {
        return store::parse(args);
    }
    if args.next_if(|first| first == migrate::WORD).is_some() {
        return migrate::parse(args);
    }
    if args.next_if(|first| first == redrive::WORD).is_some() {
        return redrive::parse(args);
    }
    if args.next_if(|first| first == backup::WORD).is_some() {
        return backup::parse(args);
    }
    if args.next_if(|first| first == backup::RESTORE_WORD).is_some() {
        return backup::parse_restore(args);
    }
    if args.next_if(|first| first == "manual").is_some() {
        return manual_page(args);
    }
    if args.next_if(|first| first == generate::WORD).is_some() {
        return generate::parse(args);
    }
    if args.next_if(|first| first == check::WORD).is_some() {
        return host_check(args).map_err(|error| CliError::usage(error.reason));
    }
    server(&Arguments::read(args)?)
}

/// `leat check [FLAGS]`.
fn host_check(args: impl Iterator<Item = OsString>) -> Result<Command, CliError> {
    let arguments = Arguments::read(args)?;
    if arguments.asks(Action::Help) || arguments.asks(Action::ShortHelp) {
        return Ok(Command::Help(check::help()));
    }
    let Command::Run { mut options, .. } = server(&arguments)? else {
        return Err(CliError::new("check takes the flags that start a server (see leat check --help)"));
    };
    // Whoever names nothing, or only a directory, wants to hear of the disk.
    if arguments.given.is_empty() || (options.store_dir.is_some() && options.streaming.is_none()) {
        options.jetstream.get_or_insert_default();
    }
    Ok(Command::Check(options))
}

/// What the flags of a server ask for.
fn server(arguments: &Arguments) -> Result<Command, CliError> {
    if let Some(command) = arguments.question()? {
        return Ok(command);
    }
    let loaded = arguments.load()?;
    if arguments.asks(Action::TestConfig) {
        let no_file = || CliError::new("must specify [-c, --config] option to check configuration file syntax");
        return arguments.test(loaded.ok_or_else(no_file)?);
    }
    let origin = arguments.secret_origin();
    let mut warnings = loaded.as_ref().map(remarks).unwrap_or_default();
    let (options, of_flags) = arguments.options(loaded.map(|loaded| loaded.options).unwrap_or_default())?;
    options.check().map_err(|errors| CliError::new(errors.join("; ")))?;
    warnings.extend(of_flags);
    warnings.extend(options.advice(origin));
    Ok(Command::Run { options: Box::new(options), warnings })
}

/// The format in which to say why [`parse`] has refused these arguments: that of the log, if they were to start a server.
pub(super) fn format_of_refusal(args: &[OsString]) -> LogFormat {
    let is_subcommand = args.first().is_some_and(|first| !first.as_encoded_bytes().starts_with(b"-"));
    if is_subcommand || last_value(args, "t").is_some_and(|value| values::boolean(value) == Ok(true)) {
        return LogFormat::Text;
    }
    let by_flag = last_value(args, "log_format").and_then(|name| LogFormat::named(name).ok());
    // A pipe has been read to its end, and opening it again would wait for ever.
    let file = last_value(args, "config").map(Path::new).filter(|file| file.is_file());
    by_flag.or_else(|| LogFormat::in_file(file?, &System)).unwrap_or_default()
}

/// `leat manual [PAGE]`.
fn manual_page(mut args: impl Iterator<Item = OsString>) -> Result<Command, CliError> {
    let name = args.next();
    if let Some(word) = args.next() {
        return Err(CliError::new(format!("the manual prints one page at a time, what is {word:?}?")));
    }
    let name = name.as_ref().map(|name| name.to_string_lossy());
    manual::page(name.as_deref()).map(Command::Help).map_err(CliError::new)
}

/// Remarks of a start about a configuration file that it accepts.
fn remarks(loaded: &Loaded) -> Vec<String> {
    let mut lines: Vec<String> = loaded.warnings.iter().chain(&loaded.notices).map(ToString::to_string).collect();
    if loaded.is_empty {
        lines.push(empty(&loaded.options));
    }
    lines
}

fn empty(options: &Options) -> String {
    let file = options.config_file.as_deref().unwrap_or(Path::new(""));
    format!("{}: config has no values or is empty", file.display())
}

impl Arguments {
    /// Last value of the flag with such an effect, unless it is a boolean that was switched off.
    fn last(&self, is_wanted: impl Fn(&Effect) -> bool) -> Option<&str> {
        let (place, given) = self.given.iter().find(|(place, _)| is_wanted(&flags::all()[**place].effect))?;
        let value = given.last()?.value.as_str();
        is_on(*place, value).then_some(value)
    }

    /// True if a question was asked.
    fn asks(&self, wanted: Action) -> bool {
        self.last(|effect| matches!(effect, Effect::Action(ask) if *ask == wanted)).is_some()
    }

    /// Flags and words that ask for something other than a run.
    fn question(&self) -> Result<Option<Command>, CliError> {
        let word = self.word.as_deref();
        if self.asks(Action::Help) || word == Some("help") {
            return Ok(Some(Command::Help(help::help())));
        }
        if self.asks(Action::ShortHelp) {
            return Ok(Some(Command::Help(help::short_help())));
        }
        if self.asks(Action::Version) || word == Some("version") {
            return Ok(Some(Command::Help(help::version())));
        }
        if self.asks(Action::HelpTls) {
            return Ok(Some(Command::Help(help::help_tls())));
        }
        if let Some(word) = word {
            return Err(stray_word(word));
        }
        if self.asks(Action::SampleConfig) {
            return Ok(Some(Command::Help(config::sample())));
        }
        if let Some(request) = self.last(|effect| matches!(effect, Effect::Action(Action::Signal))) {
            return SignalCommand::parse(request).map(Command::Signal).map(Some).map_err(CliError::new);
        }
        Ok(None)
    }

    /// The configuration file, and the file with the settings of NATS Streaming.
    fn files(&self) -> [Option<&Path>; 2] {
        [
            self.last(|effect| matches!(effect, Effect::File)),
            self.last(|effect| matches!(effect, Effect::StreamingFile)),
        ]
        .map(|name| name.map(Path::new))
    }

    /// Content of the files, if there are any.
    fn load(&self) -> Result<Option<Loaded>, CliError> {
        let loaded = match self.files() {
            [None, None] => return Ok(None),
            [Some(file), None] => config::load(file, &System),
            [file, Some(streaming)] => config::load_with_streaming(file, streaming, &System),
        };
        loaded.map(Some).map_err(|error| CliError::new(error.to_string()))
    }

    /// Source of the password or token that counts.
    fn secret_origin(&self) -> SecretOrigin {
        let given =
            ["pass", "auth"].iter().any(|name| flags::find(name).is_some_and(|place| self.given.contains_key(&place)));
        if given || self.files() == [None, None] { SecretOrigin::Flags } else { SecretOrigin::File }
    }

    /// The outcome of a test of the configuration file. As in the reference, warnings are errors here, and what only a
    /// start would refuse is not; but it is said.
    fn test(&self, loaded: Loaded) -> Result<Command, CliError> {
        if loaded.is_empty {
            return Err(CliError::new(empty(&loaded.options)));
        }
        if !loaded.warnings.is_empty() {
            let lines: Vec<String> = loaded.warnings.iter().map(ToString::to_string).collect();
            return Err(CliError::new(lines.join("\n")));
        }
        let mut lines = remarks(&loaded);
        let (options, _) = self.options(loaded.options)?;
        for error in options.check().err().unwrap_or_default() {
            lines.push(format!("leat: a start would be refused: {error}"));
        }
        let file = options.config_file.as_deref().unwrap_or(Path::new(""));
        lines.push(format!("leat: configuration file {} is valid ({})", file.display(), options.config_digest));
        Ok(Command::Tested(lines.join("\n")))
    }

    /// The options after all flags, and the warnings about flags without effect.
    fn options(&self, mut options: Options) -> Result<(Options, Vec<String>), CliError> {
        let mut warnings = Vec::new();
        for (place, given) in &self.given {
            let Some((last, overridden)) = given.split_last() else { continue };
            match &flags::all()[*place].effect {
                Effect::Set(set) => {
                    let apply = |given: &FlagValue, options: &mut Options| {
                        set(options, &given.value).map_err(|reason| given.unusable(&reason))
                    };
                    // The last value counts; those before it must be usable all the same.
                    overridden.iter().try_for_each(|given| apply(given, &mut options.clone()))?;
                    let had_streaming = options.streaming.is_some();
                    apply(last, &mut options)?;
                    if !had_streaming
                        && SECURING_STREAMING.iter().any(|name| last.name.trim_start_matches('-').starts_with(name))
                    {
                        options.streaming = None;
                        if is_on(*place, &last.value) {
                            warnings.push(format!("flag {} has no effect: it is for the connection of -ns", last.name));
                        }
                    }
                }
                Effect::Ignored(reason) if is_on(*place, &last.value) => {
                    warnings.push(format!("flag {} has no effect: {reason}", last.name));
                }
                Effect::File | Effect::StreamingFile | Effect::Ignored(_) | Effect::Action(_) => {}
            }
        }
        Ok((options.with_defaults_for_zeroes(), warnings))
    }
}

/// Begin the names of the only settings of NATS Streaming that do not switch it on.
const SECURING_STREAMING: [&str; 2] = ["secure", "tls_client_"];

/// True if a flag that was given with this value is no boolean that was switched off.
fn is_on(place: usize, value: &str) -> bool {
    !flags::all()[place].is_boolean() || values::boolean(value) == Ok(true)
}

fn stray_word(word: &str) -> CliError {
    let hint = match values::boolean(word) {
        Ok(_) => "; a boolean flag takes its value after \"=\", as in -D=false",
        Err(_) => " (see leat --help)",
    };
    CliError::new(format!("unrecognized command: \"{}\"{hint}", word.escape_debug()))
}
