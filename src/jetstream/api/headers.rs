//! Headers of messages: what a publish says in them, and what the server writes.

use super::errors::{self, ApiError};
use super::subjects::number;
use super::time::WireTime;
use crate::base::clock::Time;
use crate::config::values::duration;
use crate::storage::stream::NEVER;
use crate::wire::headers::{HEADERS_MAX, header_fields};

/// Begins a block of headers.
pub(crate) const BEGIN: &[u8] = b"NATS/1.0\r\n";

/// How long a message is to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ttl {
    /// For ever, whatever the stream's greatest age.
    Never,
    /// So many seconds.
    Seconds(i64),
}

impl Ttl {
    /// When a message that is stored then is to be removed.
    pub(crate) fn after(self, stored: Time) -> Time {
        match self {
            Self::Never => NEVER,
            Self::Seconds(seconds) => stored.saturating_add(seconds.saturating_mul(1_000_000_000)),
        }
    }
}

/// What a message replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RollupHeader {
    Subject,
    All,
}

/// What a publish says in its headers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PublishHeaders<'a> {
    pub(crate) id: Option<&'a [u8]>,
    pub(crate) expected_stream: Option<&'a [u8]>,
    /// A text that is no number expects what no stream has.
    pub(crate) expected_last_seq: Option<u64>,
    pub(crate) expected_last_subject_seq: Option<u64>,
    /// The subject that this is about, if it is not the message's own.
    pub(crate) expected_subject: Option<&'a [u8]>,
    pub(crate) expected_last_id: Option<&'a [u8]>,
    pub(crate) rollup: Option<&'a [u8]>,
    pub(crate) ttl: Option<&'a [u8]>,
    /// The block is larger than what a stream stores.
    pub(crate) is_too_long: bool,
    /// Not all of the block is stored: see [`cleaned`].
    pub(crate) is_to_be_cleaned: bool,
    /// By what it changes a counter.
    pub(crate) increment: Option<&'a [u8]>,
    /// It belongs to messages that count together: which, its place among them, and whether it is the last.
    pub(crate) batch_id: Option<&'a [u8]>,
    pub(crate) batch_sequence: Option<&'a [u8]>,
    pub(crate) batch_commit: Option<&'a [u8]>,
    /// When messages are to be published.
    pub(crate) schedule: Option<&'a [u8]>,
    /// Which schedule it is of, and what comes next there.
    pub(crate) scheduler: Option<&'a [u8]>,
    pub(crate) schedule_next: Option<&'a [u8]>,
    /// It says which stream it comes from.
    has_source: bool,
}

/// What no sequence number is.
const NO_NUMBER: u64 = u64::MAX;

impl<'a> PublishHeaders<'a> {
    /// Reads the fields that concern streams.
    pub(crate) fn parse(headers: &'a [u8]) -> Self {
        let mut parsed = Self {
            is_too_long: headers.len() > HEADERS_MAX,
            is_to_be_cleaned: !headers.starts_with(BEGIN),
            ..Self::default()
        };
        for (name, value) in header_fields(headers) {
            if name == b"Nats-Batch-Commit" {
                parsed.batch_commit.get_or_insert(value);
            }
            // An empty value is none.
            let Some(name) = name.strip_prefix(b"Nats-").filter(|_| !value.is_empty()) else { continue };
            let text = |field: &mut Option<&'a [u8]>| {
                field.get_or_insert(value);
            };
            let sequence = |field: &mut Option<u64>| {
                field.get_or_insert(number(value).unwrap_or(NO_NUMBER));
            };
            match name {
                b"Msg-Id" => text(&mut parsed.id),
                b"Expected-Stream" => text(&mut parsed.expected_stream),
                b"Expected-Last-Sequence" => sequence(&mut parsed.expected_last_seq),
                b"Expected-Last-Subject-Sequence" => sequence(&mut parsed.expected_last_subject_seq),
                b"Expected-Last-Subject-Sequence-Subject" => text(&mut parsed.expected_subject),
                b"Expected-Last-Msg-Id" => text(&mut parsed.expected_last_id),
                b"Rollup" => text(&mut parsed.rollup),
                b"TTL" => text(&mut parsed.ttl),
                b"Request-Info" => parsed.is_to_be_cleaned = true,
                b"Incr" => text(&mut parsed.increment),
                b"Batch-Id" => text(&mut parsed.batch_id),
                b"Batch-Sequence" => text(&mut parsed.batch_sequence),
                b"Schedule" => text(&mut parsed.schedule),
                b"Scheduler" => text(&mut parsed.scheduler),
                b"Schedule-Next" => text(&mut parsed.schedule_next),
                b"Stream-Source" => parsed.has_source = true,
                _ => {}
            }
        }
        parsed
    }

    /// What it replaces, if that makes sense.
    pub(crate) fn rollup(&self) -> Result<Option<RollupHeader>, ApiError> {
        match self.rollup {
            None => Ok(None),
            Some(value) if value.eq_ignore_ascii_case(b"sub") => Ok(Some(RollupHeader::Subject)),
            Some(value) if value.eq_ignore_ascii_case(b"all") => Ok(Some(RollupHeader::All)),
            Some(value) => Err(ApiError::rollup(format!("rollup value invalid: {:?}", String::from_utf8_lossy(value)))),
        }
    }

    /// Whether it says something of schedules.
    pub(crate) fn concerns_schedules(&self) -> bool {
        self.schedule.is_some() || self.scheduler.is_some() || self.schedule_next.is_some()
    }

    /// Why a message that says something of schedules cannot be stored on a stream without them.
    pub(crate) fn unscheduled_error(&self) -> Option<ApiError> {
        let has_both = self.scheduler.is_some() && self.schedule_next.is_some();
        let error =
            if self.schedule.is_some() || has_both { errors::SCHEDULES_DISABLED } else { errors::BAD_SCHEDULER };
        self.concerns_schedules().then_some(error)
    }

    /// Why a message cannot be stored that says which stream it comes from.
    pub(crate) fn source_error(&self) -> Option<ApiError> {
        self.has_source.then_some(errors::SOURCE_HEADER)
    }

    /// Why a message that changes a counter cannot be stored.
    pub(crate) fn increment_error(&self, has_counters: bool, has_payload: bool) -> Option<ApiError> {
        let text = self.increment?;
        let digits = text.strip_prefix(b"+").or(text.strip_prefix(b"-")).unwrap_or(text);
        let is_number = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
        let expects = self.expected_stream.is_some()
            || self.expected_last_seq.is_some()
            || self.expected_last_subject_seq.is_some()
            || self.expected_last_id.is_some();
        if !is_number {
            Some(errors::BAD_INCREMENT)
        } else if !has_counters {
            Some(errors::COUNTERS_DISABLED)
        } else if expects || self.rollup.is_some() {
            Some(errors::BAD_INCREMENT)
        } else {
            has_payload.then_some(errors::COUNTER_PAYLOAD)
        }
    }

    /// How long it is to live, if that makes sense.
    pub(crate) fn ttl(&self) -> Result<Option<Ttl>, ApiError> {
        self.ttl.map(Ttl::parse).transpose()
    }

    /// When a message that is copied or restored with this time is to be removed. Every stream keeps what is never to expire.
    pub(crate) fn expiry_of_copy(&self, stored: Time, allows_ttl: bool) -> Option<Time> {
        self.ttl().ok().flatten().filter(|ttl| allows_ttl || *ttl == Ttl::Never).map(|ttl| ttl.after(stored))
    }
}

impl Ttl {
    /// # Errors
    /// What is no time, or less than a second.
    pub(crate) fn parse(value: &[u8]) -> Result<Self, ApiError> {
        if value.eq_ignore_ascii_case(b"never") {
            return Ok(Self::Never);
        }
        let seconds = if value.iter().all(u8::is_ascii_digit) {
            number(value).unwrap_or(u64::MAX)
        } else {
            // A duration ends with a unit.
            let text = std::str::from_utf8(value).ok().filter(|text| text.ends_with(char::is_alphabetic));
            text.and_then(|text| duration::parse(text).ok()).ok_or(errors::BAD_TTL)?.as_secs()
        };
        // Further than this the clocks do not go.
        const SECONDS_MAX: i64 = i64::MAX / 2_000_000_000;
        match i64::try_from(seconds).unwrap_or(SECONDS_MAX).min(SECONDS_MAX) {
            0 => Err(errors::BAD_TTL),
            seconds => Ok(Self::Seconds(seconds)),
        }
    }
}

/// A block of headers as a stream stores it: without a status, and without what other accounts have put in.
pub(crate) fn cleaned(headers: &[u8]) -> Vec<u8> {
    const REQUEST_INFO: &[u8] = b"Nats-Request-Info:";
    let mut kept = BEGIN.to_vec();
    for line in headers.split_inclusive(|byte| *byte == b'\n').skip(1) {
        if !line.starts_with(REQUEST_INFO) {
            kept.extend_from_slice(line);
        }
    }
    // Nothing but the blank line is left: there are no headers.
    if kept.len() == BEGIN.len() + 2 {
        kept.clear();
    }
    kept
}

/// A block of headers with this value of a field, at the end.
pub(crate) fn with_field(headers: &[u8], name: &str, value: &str) -> Vec<u8> {
    let kept = without_field(headers, name);
    let mut changed = kept.strip_suffix(b"\r\n").unwrap_or(BEGIN).to_vec();
    changed.extend_from_slice(format!("{name}: {value}\r\n\r\n").as_bytes());
    changed
}

/// A block of headers without a field; empty if nothing else is in it.
pub(crate) fn without_field(headers: &[u8], name: &str) -> Vec<u8> {
    let is_this = |line: &[u8]| line.strip_prefix(name.as_bytes()).is_some_and(|rest| rest.starts_with(b":"));
    let kept =
        headers.split_inclusive(|byte| *byte == b'\n').filter(|line| !is_this(line)).collect::<Vec<_>>().concat();
    if kept.len() == BEGIN.len() + 2 { Vec::new() } else { kept }
}

/// The headers of a stored message with those that say where it is from, and `more` lines.
pub(crate) fn located(headers: &[u8], stream: &str, subject: &[u8], seq: u64, time: Time, more: &str) -> Vec<u8> {
    let mut located = headers.strip_suffix(b"\r\n").unwrap_or(BEGIN).to_vec();
    located.extend_from_slice(format!("Nats-Stream: {stream}\r\nNats-Subject: ").as_bytes());
    located.extend_from_slice(subject);
    let time = WireTime(Some(time)).text();
    located.extend_from_slice(format!("\r\nNats-Sequence: {seq}\r\nNats-Time-Stamp: {time}\r\n{more}\r\n").as_bytes());
    located
}

/// A block of headers as a copy of the message has it: without what was expected of the original stream, and with
/// `more` lines.
pub(crate) fn copied(headers: &[u8], more: &str) -> Vec<u8> {
    const LEFT_OUT: [&[u8]; 3] = [b"Nats-Expected-", b"Nats-Batch-", b"Nats-Stream-Source:"];
    let mut kept = BEGIN.to_vec();
    for line in headers.split_inclusive(|byte| *byte == b'\n').skip(1).filter(|line| *line != b"\r\n") {
        if !LEFT_OUT.iter().any(|name| line.starts_with(name)) {
            kept.extend_from_slice(line);
        }
    }
    kept.extend_from_slice(more.as_bytes());
    if kept.len() == BEGIN.len() {
        return Vec::new();
    }
    kept.extend_from_slice(b"\r\n");
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::headers::header_value;

    #[test]
    fn fields_of_a_publish() {
        let headers = b"NATS/1.0\r\nNats-Msg-Id:  m 1\r\nnats-msg-id: no\r\nNats-Expected-Last-Sequence: x\r\n\
                        Nats-Rollup: SUB\r\nNats-TTL: 1m\r\nOther: 1\r\n\r\n";
        let parsed = PublishHeaders::parse(headers);
        assert_eq!(parsed.id, Some(&b"m 1"[..]));
        assert_eq!(parsed.expected_last_seq, Some(NO_NUMBER));
        assert_eq!(parsed.rollup(), Ok(Some(RollupHeader::Subject)));
        assert_eq!(parsed.ttl(), Ok(Some(Ttl::Seconds(60))));
        assert_eq!(header_value(headers, "Other"), Some(&b"1"[..]));
    }

    #[test]
    fn times_to_live() {
        let ttl = |text: &'static str| PublishHeaders { ttl: Some(text.as_bytes()), ..Default::default() }.ttl();
        assert_eq!(ttl("NEVER"), Ok(Some(Ttl::Never)));
        assert_eq!(ttl("2"), Ok(Some(Ttl::Seconds(2))));
        assert_eq!(ttl("1500ms"), Ok(Some(Ttl::Seconds(1))));
        assert!(matches!(ttl("99999999999999999999"), Ok(Some(Ttl::Seconds(3_000_000_000..)))));
        for wrong in ["0", "500ms", "-1s", "soon", "1.5", "5 ", "+5"] {
            assert_eq!(ttl(wrong), Err(errors::BAD_TTL), "{wrong}");
        }
    }

    #[test]
    fn fields_are_changed_and_left_out() {
        let block = b"NATS/1.0\r\nA: 1\r\nB: 2\r\nA: 3\r\n\r\n";
        assert_eq!(with_field(block, "A", "x"), b"NATS/1.0\r\nB: 2\r\nA: x\r\n\r\n");
        assert_eq!(with_field(b"", "C", "x"), b"NATS/1.0\r\nC: x\r\n\r\n");
        assert_eq!(without_field(block, "A"), b"NATS/1.0\r\nB: 2\r\n\r\n");
        assert_eq!(without_field(b"NATS/1.0\r\nA: 1\r\n\r\n", "A"), b"");
    }

    #[test]
    fn what_is_stored_of_headers() {
        let kept = |headers: &'static [u8]| {
            let is_changed = PublishHeaders::parse(headers).is_to_be_cleaned;
            if is_changed { cleaned(headers) } else { headers.to_vec() }
        };
        let plain = b"NATS/1.0\r\nA: b\r\n\r\n";
        assert_eq!(kept(plain), plain);
        assert_eq!(kept(b"NATS/1.0 503 x\r\nA: b\r\n\r\n"), plain);
        assert_eq!(kept(b"NATS/1.0\r\nNats-Request-Info: {}\r\nA: b\r\n\r\n"), plain);
        assert_eq!(kept(b"NATS/1.0\r\nNats-Request-Info: {}\r\n\r\n"), b"");
    }
}
