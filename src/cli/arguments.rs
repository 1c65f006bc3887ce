//! Arguments of a server to flags and their values.
//!
//! The rules are Go's: one dash or two, `-flag value` or `-flag=value`, a boolean takes a value only after `=`, `--` or
//! the first argument that is no flag ends the flags.

use std::collections::BTreeMap;
use std::ffi::OsString;

use super::CliError;
use super::flags::{self, Flag};
use crate::config::values;
use crate::wire::connect::REDACTED;

/// The arguments of a server.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Arguments {
    /// Values of each flag, under its place in [`flags::all`].
    pub(super) given: BTreeMap<usize, Vec<FlagValue>>,
    /// The first argument that is no flag.
    pub(super) word: Option<String>,
}

/// A flag as it was given.
#[derive(Debug, PartialEq)]
pub(super) struct FlagValue {
    /// The spelling, with dashes.
    pub(super) name: String,
    /// The value; `true` for a boolean without one.
    pub(super) value: String,
}

impl Arguments {
    /// Reads arguments, the program's name not among them.
    pub(super) fn read(args: impl IntoIterator<Item = OsString>) -> Result<Self, CliError> {
        let mut arguments = Self::default();
        let mut args = args.into_iter().map(into_text);
        while let Some(arg) = args.next() {
            let arg = arg?;
            let Some(name_and_value) = strip_dashes(&arg) else {
                arguments.word = if arg == "--" { args.next().transpose()? } else { Some(arg) };
                break;
            };
            let (name, inline_value) = match name_and_value.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (name_and_value, None),
            };
            let typed = &arg[..arg.len() - name_and_value.len() + name.len()];
            let place = flags::find(name)
                .ok_or_else(|| CliError::new(format!("unknown flag \"{}\" (see leat --help)", typed.escape_debug())))?;
            let flag = &flags::all()[place];
            let value = match inline_value {
                Some(value) => value,
                None if flag.is_boolean() => "true".to_owned(),
                None => args.next().transpose()?.ok_or_else(|| needs_value(flag, typed))?,
            };
            let given = FlagValue { name: typed.to_owned(), value };
            if flag.is_boolean() {
                values::boolean(&given.value).map_err(|reason| given.unusable(&reason))?;
            }
            arguments.given.entry(place).or_default().push(given);
        }
        Ok(arguments)
    }
}

/// The last value of a flag among arguments that [`Arguments::read`] may refuse.
pub(super) fn last_value<'a>(args: &'a [OsString], flag: &str) -> Option<&'a str> {
    let place = flags::find(flag)?;
    args.iter().enumerate().rev().find_map(|(at, arg)| {
        let given = strip_dashes(arg.to_str()?)?;
        let next = || if flags::all()[place].is_boolean() { Some("true") } else { args.get(at + 1)?.to_str() };
        let (name, value) = given.split_once('=').map_or((given, next()), |(name, value)| (name, Some(value)));
        value.filter(|_| flags::find(name) == Some(place))
    })
}

impl FlagValue {
    /// The error about a value that cannot be used.
    pub(super) fn unusable(&self, reason: &str) -> CliError {
        // URLs may hold passwords.
        let shown = self.value.rsplit_once('@').map_or(self.value.clone(), |(_, rest)| format!("{REDACTED}@{rest}"));
        CliError::new(format!("unusable value \"{}\" for flag {}: {reason}", shown.escape_debug(), self.name))
    }
}

/// Text behind the dashes of a flag; `None` for `-`, `--` and whatever does not begin with a dash.
fn strip_dashes(arg: &str) -> Option<&str> {
    let rest = arg.strip_prefix('-')?;
    let rest = rest.strip_prefix('-').unwrap_or(rest);
    (!rest.is_empty()).then_some(rest)
}

fn needs_value(flag: &Flag, typed: &str) -> CliError {
    CliError::new(format!("flag {typed} needs a value <{}>", flag.value))
}

fn into_text(arg: OsString) -> Result<String, CliError> {
    arg.into_string().map_err(|arg| CliError::new(format!("argument {arg:?} is not valid UTF-8")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(line: &str) -> Result<Arguments, CliError> {
        Arguments::read(line.split_whitespace().map(OsString::from))
    }

    /// All spellings of a flag are the same flag.
    #[test]
    fn spellings() {
        type Case<'a> = (&'a str, &'a [(&'a str, &'a str)], Option<&'a str>);
        let cases: &[Case<'_>] = &[
            ("", &[], None),
            ("-js", &[("jetstream", "true")], None),
            ("--js", &[("jetstream", "true")], None),
            ("-sd DIR", &[("store_dir", "DIR")], None),
            ("-m=8222", &[("http_port", "8222")], None),
            ("--http-port 8222", &[("http_port", "8222")], None),
            ("-p -1", &[("port", "-1")], None),
            ("--name=a=b", &[("name", "a=b")], None),
            ("-n=", &[("name", "")], None),
            ("-D=false -T", &[("debug", "false"), ("logtime", "true")], None),
            ("-D false", &[("debug", "true")], Some("false")),
            ("-D help -foo", &[("debug", "true")], Some("help")),
            ("-D -- -p", &[("debug", "true")], Some("-p")),
            ("-D --", &[("debug", "true")], None),
            ("-", &[], Some("-")),
            ("-DVV", &[("DVV", "true")], None),
        ];
        for (line, given, word) in cases {
            let arguments = run(line).unwrap();
            let read: Vec<_> = arguments.given.iter().map(|(place, given)| (*place, given[0].value.as_str())).collect();
            let expected: Vec<_> = given.iter().map(|(name, value)| (flags::find(name).unwrap(), *value)).collect();
            assert_eq!((read, arguments.word.as_deref()), (expected, *word), "{line}");
        }
        assert_eq!(run("-ms=1").unwrap().given.into_values().next().unwrap()[0].name, "-ms");
    }

    #[test]
    fn errors() {
        let cases = [
            ("-foo", r#"leat: unknown flag "-foo" (see leat --help)"#),
            ("--foo=1", r#"leat: unknown flag "--foo" (see leat --help)"#),
            ("---p 1", r#"leat: unknown flag "---p" (see leat --help)"#),
            ("-=1", r#"leat: unknown flag "-" (see leat --help)"#),
            ("-p", "leat: flag -p needs a value <port>"),
        ];
        for (line, error) in cases {
            assert_eq!(run(line).unwrap_err().to_string(), error);
        }
    }
}
