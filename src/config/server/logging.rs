//! The log.

use std::path::Path;

use super::{or_zero, u32_value};
use crate::config::Options;
use crate::config::grammar::{self, Map, Sources, Value, ValueNode};
use crate::config::keys::{Key, compare, read, switch};
use crate::config::values::non_empty;

/// How log lines are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// As nats-server writes them.
    #[default]
    Text,
    /// One JSON object for each line.
    Json,
}

impl LogFormat {
    /// The format of this name.
    pub(crate) fn named(name: &str) -> Result<Self, String> {
        let found = [Self::Text, Self::Json].into_iter().find(|format| format.name().eq_ignore_ascii_case(name));
        found.ok_or_else(|| "the log format is text or json".to_owned())
    }

    /// The format that a well-formed file asks for, whatever is wrong with its other keys.
    pub(crate) fn in_file(path: &Path, sources: &dyn Sources) -> Option<Self> {
        fn find<'a>(map: &'a Map, key: &str) -> Option<&'a ValueNode> {
            map.entries().find(|(name, _)| name.eq_ignore_ascii_case(key)).map(|(_, entry)| &entry.node)
        }
        let root = grammar::parse(path, sources).ok()?.root;
        let Value::Map(own) = &find(&root, "leat")?.value else { return None };
        read::text(find(own, "log_format")?).and_then(Self::named).ok()
    }

    fn name(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Json => "json",
        }
    }
}

/// Those of the `leat` block.
pub(crate) const OWN_KEYS: &[Key<Options>] = &[Key::<Options>::text(
    &["log_format"],
    "text",
    "How log lines are written: text, or json for one object per line",
    |options, name| LogFormat::named(name).map(|format| options.log_format = format),
)
.compared(compare!(log_format, |options| options.log_format.name().to_owned()))
.live()
.flag(&[], "format")];

pub(crate) const KEYS: &[Key<Options>] = &[
    switch!(&["debug"], "false", "Write debug lines", debug).live().switch(&["-D"]),
    switch!(&["trace"], "false", "Write the raw protocol", trace).live().switch(&["-V"]),
    Key::<Options>::boolean(&["trace_verbose"], "false", "Trace the system account as well", |_, _| ())
        .live()
        .without_effect(),
    switch!(&["trace_headers"], "false", "As trace, but of messages only the headers", trace_headers).live(),
    switch!(&["logtime"], "true", "Put the time into log lines", logtime).live().switch(&["-T"]),
    switch!(&["logtime_utc"], "false", "Log times in UTC", logtime_utc).live().switch(&[]),
    path!(&["log_file", "logfile"], "\"\"", "Log file; standard error if empty", log_file)
        .live()
        .flag_named(&["-l", "--log"], "file"),
    number!(
        &["logfile_size_limit", "log_size_limit"],
        "0",
        "Rotate the log file when it exceeds this size; 0 means never",
        log_size_limit,
        |number| or_zero(number).map(|limit| limit as u64)
    )
    .field("LogSizeLimit")
    .flag_named(&["--log_size_limit"], "size"),
    number!(&["logfile_max_num", "log_max_num"], "0", "Log files to keep; 0 means all", logfile_max_num, or_zero)
        .field("LogMaxFiles"),
    switch!(&["syslog"], "false", "Log to the local syslog daemon", syslog).live().switch(&["-s"]),
    Key::<Options>::any_text(
        &["remote_syslog"],
        "\"\"",
        "Log to syslog at udp://host:port, tcp://host:port or unix:///path",
        |options, url| options.remote_syslog = non_empty(url),
    )
    .compared(compare!(remote_syslog))
    .live()
    .flag(&["-r"], "address"),
    number!(
        limit,
        &["max_traced_msg_len"],
        "0",
        "Bytes of a payload shown in a trace line; 0 means all",
        max_traced_msg_len,
        or_zero
    )
    .live()
    .flag(&[], "size"),
    number!(
        &["connect_error_reports"],
        "3600",
        "Log every n-th failed attempt to connect to a server for the first time",
        error_reports.connect,
        u32_value
    )
    .live(),
    number!(
        &["reconnect_error_reports"],
        "1",
        "Log every n-th failed attempt to connect to a server again",
        error_reports.reconnect,
        u32_value
    )
    .live(),
];
