//! What a schedule says: when, to which subject, with which content.

use jiff::tz::TimeZone;

use super::cron::Cron;
use super::errors::{self, ApiError};
use super::headers::Ttl;
use crate::base::clock::Time;
use crate::base::subject::{has_wildcard, is_valid_subscription, matches};
use crate::config::values::duration;
use crate::wire::headers::header_value;

const SECOND: i64 = 1_000_000_000;

/// Times at which messages are published.
#[derive(Debug)]
pub(crate) enum Pattern {
    Once(Time),
    /// Every so many nanoseconds, at whole seconds.
    Every(i64),
    Cron(Box<Cron>, TimeZone),
}

/// A schedule, as the headers of its message say it.
#[derive(Debug)]
pub(crate) struct Schedule<'a> {
    pub(crate) pattern: Pattern,
    pub(crate) target: &'a [u8],
    /// Whose last message gives headers and payload, if that is not the schedule itself.
    pub(crate) source: Option<&'a [u8]>,
    pub(crate) ttl: Option<&'a [u8]>,
    /// Each message replaces the one before.
    pub(crate) rolls_up: bool,
}

impl Pattern {
    fn parse(text: &[u8], zone: Option<&[u8]>) -> Result<Self, ApiError> {
        let zone = zone.map(|name| time_zone(name).ok_or(errors::BAD_TIME_ZONE)).transpose()?;
        let text = std::str::from_utf8(text).map_err(|_| errors::BAD_SCHEDULE)?;
        let fixed = if let Some(time) = text.strip_prefix("@at ") {
            Some(super::time::parse(time.trim()).ok().map(Self::Once))
        } else if let Some(interval) = text.strip_prefix("@every ") {
            let interval = duration::parse(interval.trim()).ok().and_then(|time| i64::try_from(time.as_nanos()).ok());
            Some(interval.filter(|interval| *interval >= SECOND).map(Self::Every))
        } else {
            None
        };
        if let Some(fixed) = fixed {
            // It means the same everywhere.
            return fixed.filter(|_| zone.is_none()).ok_or(errors::BAD_SCHEDULE);
        }
        let fields = match text {
            "@yearly" | "@annually" => "0 0 0 1 1 *",
            "@monthly" => "0 0 0 1 * *",
            "@weekly" => "0 0 0 * * 0",
            "@daily" | "@midnight" => "0 0 0 * * *",
            "@hourly" => "0 0 * * * *",
            fields => fields,
        };
        let cron = Cron::parse(fields).ok_or(errors::BAD_SCHEDULE)?;
        Ok(Self::Cron(Box::new(cron), zone.unwrap_or(TimeZone::UTC)))
    }

    /// The first time behind another one; `None` if there is none. [`Time::MAX`] stands for all beyond it, and never comes.
    pub(crate) fn next(&self, after: Time) -> Option<Time> {
        match self {
            Self::Once(time) => (*time > after).then_some(*time),
            Self::Every(interval) => {
                let nearest_second = after.saturating_add(SECOND / 2).div_euclid(SECOND).saturating_mul(SECOND);
                Some(nearest_second.saturating_add(*interval))
            }
            Self::Cron(cron, zone) => Some(cron.next(zone, after.div_euclid(SECOND))?.saturating_mul(SECOND)),
        }
    }
}

fn time_zone(name: &[u8]) -> Option<TimeZone> {
    match std::str::from_utf8(name).ok()? {
        "" => None,
        "Local" => Some(TimeZone::system()),
        name => TimeZone::get(name).ok(),
    }
}

impl<'a> Schedule<'a> {
    /// What a block of headers says; `None` if it is that of no schedule.
    ///
    /// # Errors
    /// What of it makes no sense.
    pub(crate) fn read(block: &'a [u8]) -> Result<Option<Self>, ApiError> {
        let field = |name: &str| header_value(block, name);
        let Some(pattern) = field("Nats-Schedule").filter(|text| !text.is_empty()) else { return Ok(None) };
        let ttl = field("Nats-Schedule-TTL").filter(|text| !text.is_empty());
        let rollup = field("Nats-Schedule-Rollup").filter(|text| !text.is_empty());
        let schedule = Self {
            pattern: Pattern::parse(pattern, field("Nats-Schedule-Time-Zone"))?,
            target: field("Nats-Schedule-Target").unwrap_or_default(),
            source: field("Nats-Schedule-Source").filter(|text| !text.is_empty()),
            ttl,
            rolls_up: rollup.is_some(),
        };
        if ttl.is_some_and(|ttl| Ttl::parse(ttl).is_err()) {
            return Err(errors::BAD_SCHEDULE_TTL);
        }
        let is_sub = |value: &[u8]| value.eq_ignore_ascii_case(b"sub");
        if rollup.is_some_and(|value| !is_sub(value)) || field("Nats-Rollup").is_some_and(|value| !is_sub(value)) {
            return Err(errors::BAD_SCHEDULE_ROLLUP);
        }
        Ok(Some(schedule))
    }

    /// Checks its subjects. `own` is that of its message, and `all` are those of the stream.
    ///
    /// # Errors
    /// Which of them does not fit.
    pub(crate) fn check(&self, own: &[u8], all: &[String]) -> Result<(), ApiError> {
        let is_good = |subject: &[u8]| {
            let is_taken = || all.iter().any(|filter| matches(filter.as_bytes(), subject));
            is_valid_subscription(subject) && !has_wildcard(subject) && subject != own && is_taken()
        };
        if !is_good(self.target) {
            return Err(errors::BAD_SCHEDULE_TARGET);
        }
        match self.source {
            Some(source) if source == self.target || !is_good(source) => Err(errors::BAD_SCHEDULE_SOURCE),
            _ => Ok(()),
        }
    }

    /// How long its messages are to live, in seconds.
    pub(crate) fn lifetime(&self) -> Option<Ttl> {
        self.ttl.and_then(|ttl| Ttl::parse(ttl).ok())
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    fn pattern(text: &str, zone: Option<&str>) -> Result<Pattern, u16> {
        Pattern::parse(text.as_bytes(), zone.map(str::as_bytes)).map_err(|error| error.err_code)
    }

    fn next(text: &str, zone: Option<&str>, after: &str) -> String {
        let after: Timestamp = after.parse().unwrap();
        let next = pattern(text, zone).unwrap().next(after.as_nanosecond() as Time).unwrap();
        Timestamp::from_nanosecond(next.into()).unwrap().to_string()
    }

    #[test]
    fn times_of_patterns() {
        let after = "2026-07-01T10:20:30.5Z";
        for (text, expected) in [
            ("@every 90s", "2026-07-01T10:22:01Z"),
            ("@hourly", "2026-07-01T11:00:00Z"),
            ("*/20 * * * * *", "2026-07-01T10:20:40Z"),
            ("0 0 12 * JAN ?", "2027-01-01T12:00:00Z"),
            ("0 0 12 * * MON-FRI", "2026-07-01T12:00:00Z"),
        ] {
            assert_eq!(next(text, None, after), expected, "{text}");
        }
        assert_eq!(next("0 0 12 * * *", Some("UTC"), after), "2026-07-01T12:00:00Z");
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        for text in ["bogus", "@every 500ms", "@at x", "* * * * *", "0 0 25 * * *", "0 0 12 L * ?", "0 0 12 * * 7"] {
            assert_eq!(pattern(text, None).unwrap_err(), 10189, "{text}");
        }
        assert_eq!(pattern("@every 1h", Some("UTC")).unwrap_err(), 10189);
        assert_eq!(pattern("@daily", Some("Mars/X")).unwrap_err(), 10223);
        assert_eq!(pattern("@daily", Some("")).unwrap_err(), 10223);
    }

    #[test]
    fn subjects_of_schedules() {
        let all = ["s.>".to_owned()];
        let check = |more: &str| {
            let block = format!("NATS/1.0\r\nNats-Schedule: @daily\r\n{more}\r\n");
            let schedule = Schedule::read(block.as_bytes()).map_err(|error| error.err_code)?.unwrap();
            schedule.check(b"s.own", &all).map_err(|error| error.err_code)
        };
        assert_eq!(check("Nats-Schedule-Target: s.t\r\n"), Ok(()));
        assert_eq!(check(""), Err(10190));
        assert_eq!(check("Nats-Schedule-Target: s.own\r\n"), Err(10190));
        assert_eq!(check("Nats-Schedule-Target: s.t\r\nNats-Schedule-Source: x\r\n"), Err(10203));
        assert_eq!(check("Nats-Schedule-Target: s.t\r\nNats-Schedule-TTL: 0\r\n"), Err(10191));
        assert_eq!(check("Nats-Schedule-Target: s.t\r\nNats-Rollup: all\r\n"), Err(10192));
    }
}
