//! The log.

use super::{or_zero, u32_value};
use crate::config::Options;
use crate::config::keys::{Comparison, Key, compare, switch};
use crate::config::reload::LogValue as _;

pub(crate) const KEYS: &[Key<Options>] = &[
    switch!(&["debug"], "false", "Write debug lines", debug).live().switch(&["-D"]),
    switch!(&["trace"], "false", "Write the raw protocol", trace).live().switch(&["-V"]),
    Key::<Options>::boolean(&["trace_verbose"], "false", "Trace the system account as well", |_, _| ())
        .live()
        .without_effect(),
    Key::<Options>::boolean(&["trace_headers"], "false", "Trace headers only", |options, on| {
        options.trace_headers = on
    })
    .live()
    .without_effect(),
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
    Key::<Options>::integer(
        &["logfile_max_num", "log_max_num"],
        "0",
        "Log files to keep; 0 means all",
        |options, number| {
            options.logfile_max_num = or_zero(number)?;
            Ok(())
        },
    )
    .compared(compare!(logfile_max_num))
    .field("LogMaxFiles"),
    Key::<Options>::boolean(&["syslog"], "false", "Log to syslog", |_, _| ())
        .live()
        .without_effect_because(NO_SYSLOG)
        .switch(&["-s"]),
    Key::<Options>::text(&["remote_syslog"], "\"\"", "Syslog server, udp://host:514", |_, _| Ok(()))
        .live()
        .without_effect_because(NO_SYSLOG)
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
        connect_error_reports,
        u32_value
    )
    .live(),
    number!(
        &["reconnect_error_reports"],
        "1",
        "Log every n-th failed attempt to connect to a server again",
        reconnect_error_reports,
        u32_value
    )
    .live(),
];

const NO_SYSLOG: &str = "there is no output to syslog; logging as without it";
