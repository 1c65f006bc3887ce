//! The flags of a server: those of settings, which [`config::keys::flag`] makes from the tables of keys, and those that
//! the configuration file has no key for.

use std::sync::LazyLock;

use crate::config::keys::flag::{LOGGING, STREAMING, STREAMING_STORE, Setter};
use crate::config::{self, Options, values};

/// A flag of a server.
pub(super) struct Flag {
    /// Title of its section in help.
    pub(super) section: &'static str,
    /// Names with their dashes, in the order of help.
    pub(super) names: Vec<String>,
    /// Placeholder of the value in help; empty for booleans, whose value is optional and follows `=`.
    pub(super) value: &'static str,
    /// Explanation in help.
    pub(super) help: String,
    /// Effect.
    pub(super) effect: Effect,
}

/// Effect of a flag.
pub(super) enum Effect {
    /// Changes an option. The text of a boolean without value is `true`.
    Set(Setter),
    /// Names the configuration file, whose settings the other flags override.
    File,
    /// Names a file with the settings of NATS Streaming, which the other flags override too.
    StreamingFile,
    /// Has no effect in this version; the run goes on with this warning.
    Ignored(String),
    /// Asks for something other than a run.
    Action(Action),
}

/// Action other than running a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// The help text with the commonest flags.
    ShortHelp,
    /// The help text.
    Help,
    /// The help text about TLS.
    HelpTls,
    /// The version line.
    Version,
    /// A signal to a running server.
    Signal,
    /// A test of the configuration file.
    TestConfig,
    /// A sample of the configuration file.
    SampleConfig,
}

impl Flag {
    /// True if the flag needs no value, and never takes the next argument for one.
    pub(super) fn is_boolean(&self) -> bool {
        self.value.is_empty()
    }
}

/// All flags in the order of help, which is also the order in which they take effect.
pub(super) fn all() -> &'static [Flag] {
    &TABLE
}

/// The place in [`all`] of the flag with this name (without dashes). `_` and `-` inside a name are alike; letter case
/// is not.
pub(super) fn find(name: &str) -> Option<usize> {
    let name = name.replace('-', "_");
    TABLE.iter().rposition(|flag| flag.names.iter().any(|known| known.trim_start_matches('-') == name))
}

static TABLE: LazyLock<Vec<Flag>> = LazyLock::new(|| {
    let (mut flags, mut others): (Vec<_>, Vec<_>) =
        without_key().into_iter().partition(|flag| flag.section == QUESTIONS);
    for (section, settings) in config::keys::flag::sections() {
        flags.extend(settings.into_iter().map(|config::keys::flag::Flag { names, value, help, set }| {
            let effect = set.map_or_else(Effect::Ignored, Effect::Set);
            Flag { section, names, value, help, effect }
        }));
        flags.extend(others.extract_if(.., |flag| flag.section == section));
    }
    flags
});

const QUESTIONS: &str = "Configuration and help";

/// The flags that no key of the configuration file stands for.
fn without_key() -> Vec<Flag> {
    let flag = |section, names: &[&str], value, help: &str, effect| {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        Flag { section, names, value, help: help.to_owned(), effect }
    };
    let batches = || Effect::Ignored("batches are as large as what has arrived".to_owned());
    vec![
        flag(QUESTIONS, &["-c", "--config"], "file", "Configuration file; flags win over it", Effect::File),
        flag(QUESTIONS, &["-t"], "", "Test the configuration file and exit", Effect::Action(Action::TestConfig)),
        flag(
            QUESTIONS,
            &["--sample_config"],
            "",
            "Print a commented configuration file with all keys",
            Effect::Action(Action::SampleConfig),
        ),
        flag(
            QUESTIONS,
            &["-sl", "--signal"],
            "signal[=pid]",
            "Send a signal to a running server: ldm, stop, quit, term, reopen or reload; \
             pid is its process id or PID file",
            Effect::Action(Action::Signal),
        ),
        flag(QUESTIONS, &["-h"], "", "Print the commonest flags", Effect::Action(Action::ShortHelp)),
        flag(QUESTIONS, &["--help"], "", "Print all flags", Effect::Action(Action::Help)),
        flag(QUESTIONS, &["--help_tls"], "", "Print an example of flags for TLS", Effect::Action(Action::HelpTls)),
        flag(QUESTIONS, &["-v", "--version"], "", "Print the version", Effect::Action(Action::Version)),
        flag(LOGGING, &["-VV"], "", "As -V; there is no trace of the system account", Effect::Set(Box::new(trace))),
        flag(LOGGING, &["-DV"], "", "As -D -V", Effect::Set(Box::new(debug_and_trace))),
        flag(LOGGING, &["-DVV"], "", "As -D -VV", Effect::Set(Box::new(debug_and_trace))),
        flag(
            STREAMING,
            &["-sc", "--stan_config"],
            "file",
            "File with settings of NATS Streaming",
            Effect::StreamingFile,
        ),
        flag(STREAMING, &["-SDV"], "", "As -SD -SV", Effect::Set(Box::new(debug_and_trace_streaming))),
        flag(STREAMING, &["--io_batch_size"], "number", "Messages stored at a time", batches()),
        flag(STREAMING, &["--io_sleep_time"], "number", "Microseconds to wait for more messages to store", batches()),
        flag(
            STREAMING_STORE,
            &["--file_truncate_bad_eof"],
            "",
            "Cut off an incomplete record at the end of a file, which is always done",
            Effect::Ignored("recovery always does this".to_owned()),
        ),
    ]
}

fn trace(options: &mut Options, text: &str) -> Result<(), String> {
    options.trace |= values::boolean(text)?;
    Ok(())
}

fn debug_and_trace(options: &mut Options, text: &str) -> Result<(), String> {
    options.debug |= values::boolean(text)?;
    trace(options, text)
}

fn debug_and_trace_streaming(options: &mut Options, text: &str) -> Result<(), String> {
    let is_on = values::boolean(text)?;
    let streaming = options.streaming.get_or_insert_default();
    (streaming.debug, streaming.trace) = (is_on, is_on);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    /// No spelling means two things, every name is written with `_`, and each flag says what it does.
    #[test]
    fn the_table_is_sound() {
        let mut seen = HashSet::new();
        for (place, flag) in all().iter().enumerate() {
            assert!(!flag.help.is_empty(), "{:?}", flag.names);
            for name in &flag.names {
                let bare = name.trim_start_matches('-');
                assert!(name.starts_with('-') && !bare.contains('-'), "{name}");
                assert!(seen.insert(bare), "{name} stands in the table twice");
                assert_eq!(find(bare), Some(place));
            }
            if let Effect::Set(set) = &flag.effect {
                // Every setter has a reader for text.
                let _ = set(&mut Options::default(), "x");
            }
        }
        assert_eq!(find("max-payload"), find("max_payload"));
        assert_eq!((find("v"), find("V")), (find("version"), find("trace")));
        assert!(find("").is_none() && find("max").is_none());
        assert_eq!(
            without_key().iter().filter(|flag| find(flag.names[0].trim_start_matches('-')).is_none()).count(),
            0
        );
    }
}
