//! One event to one line of JSON: `{"time":"…","level":"info","pid":77,"message":"…","fields":{…}}`.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::time::SystemTime;

use jiff::Timestamp;
use serde::Serialize;
use serde_json::Value;
use tracing::Event;
use tracing::field::{Field, Visit};

use super::format::{Level, Style};

/// A line of the log's own, without fields.
pub(super) fn line(style: &Style, now: SystemTime, level: Level, message: String) -> String {
    Record { message, ..Record::new(style, now, level) }.into_line()
}

/// The line of an event.
pub(super) fn event_line(style: &Style, now: SystemTime, level: Level, event: &Event<'_>) -> String {
    let mut record = Record::new(style, now, level);
    event.record(&mut record);
    record.into_line()
}

#[derive(Serialize)]
struct Record {
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<String>,
    level: &'static str,
    pid: u32,
    message: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    fields: BTreeMap<&'static str, Value>,
}

impl Record {
    fn new(style: &Style, now: SystemTime, level: Level) -> Self {
        let now = Timestamp::try_from(now).unwrap_or(Timestamp::MAX);
        let time = style.time.then(|| now.to_zoned_datetime(style.zone.clone()).strftime(RFC_3339).to_string());
        let level = match level {
            Level::Trace => "trace",
            Level::Debug => "debug",
            Level::Info => "info",
            Level::Warn => "warn",
            Level::Error => "error",
            Level::Fatal => "fatal",
        };
        Self { time, level, pid: style.pid, message: String::new(), fields: BTreeMap::new() }
    }

    fn into_line(self) -> String {
        // Texts and numbers under names always make JSON.
        let json = serde_json::to_string(&self).unwrap_or_default();
        let mut line = String::with_capacity(json.len() + 1);
        for c in json.chars() {
            // JSON allows these in strings, but some readers end a line at them, and terminals obey some.
            if c.is_control() || matches!(c, '\u{2028}' | '\u{2029}') {
                // Writing to a String cannot fail.
                let _ = write!(line, "\\u{:04x}", u32::from(c));
            } else {
                line.push(c);
            }
        }
        line.push('\n');
        line
    }

    fn add(&mut self, field: &Field, value: impl Into<Value>) {
        match (field.name(), value.into()) {
            ("message", Value::String(text)) => self.message = text,
            (name, value) => drop(self.fields.insert(name, value)),
        }
    }
}

impl Visit for Record {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value);
    }
}

const RFC_3339: &str = "%Y-%m-%dT%H:%M:%S.%6f%:z";
