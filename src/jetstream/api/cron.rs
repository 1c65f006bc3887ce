//! Cron expressions of six fields, with the meaning that they have in nats-server.
//!
//! A schedule is due whenever the clock of its zone shows a matching time: never at a time that daylight saving skips,
//! and twice at one that it repeats. Cron libraries shift or merge those, and have other rules for the two day fields.

use std::ops::RangeInclusive;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];
const DAY_SECONDS: i64 = 86_400;
/// How far ahead a match is looked for: a 29 February comes every eight years at least.
const HORIZON_SECONDS: i64 = 8 * 366 * DAY_SECONDS;

/// A parsed expression.
#[derive(Debug)]
pub(crate) struct Cron {
    seconds: Field,
    minutes: Field,
    hours: Field,
    days: Field,
    months: Field,
    weekdays: Field,
}

#[derive(Clone, Copy, Debug, Default)]
struct Field {
    /// One bit for each value.
    values: u64,
    /// Its list has a `*` or `?` without a step above one.
    is_any: bool,
}

impl Cron {
    /// `None` if the text is no such expression.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let fields: [&str; 6] = text.split_whitespace().collect::<Vec<_>>().try_into().ok()?;
        let [seconds, minutes, hours, days, months, weekdays] = fields;
        let cron = Self {
            seconds: Field::parse(seconds, 0..=59, &[])?,
            minutes: Field::parse(minutes, 0..=59, &[])?,
            hours: Field::parse(hours, 0..=23, &[])?,
            days: Field::parse(days, 1..=31, &[])?,
            months: Field::parse(months, 1..=12, &MONTHS)?,
            weekdays: Field::parse(weekdays, 0..=6, &WEEKDAYS)?,
        };
        // Without a time of day the search would visit each second up to the horizon.
        [cron.seconds, cron.minutes, cron.hours].iter().all(|field| field.values != 0).then_some(cron)
    }

    /// The first matching second behind `after`, both counted from 1970.
    pub(super) fn next(&self, zone: &TimeZone, after: i64) -> Option<i64> {
        let mut second = after + 1;
        while second - after <= HORIZON_SECONDS {
            let time = Timestamp::from_second(second).ok()?;
            let Some(skipped) = self.seconds_to_skip(zone.to_datetime(time)) else { return Some(second) };
            let transition = zone.following(time).next().map_or(i64::MAX, |next| next.timestamp().as_second());
            second = transition.clamp(second + 1, second + skipped);
        }
        None
    }

    /// The rest of the day, hour, minute or second that does not match; `None` if all do.
    fn seconds_to_skip(&self, local: DateTime) -> Option<i64> {
        let (day, weekday) = (self.days.has(local.day()), self.weekdays.has(local.weekday().to_sunday_zero_offset()));
        let is_day = if self.days.is_any || self.weekdays.is_any { day && weekday } else { day || weekday };
        let units = [
            (DAY_SECONDS, is_day && self.months.has(local.month())),
            (3600, self.hours.has(local.hour())),
            (60, self.minutes.has(local.minute())),
            (1, self.seconds.has(local.second())),
        ];
        let of_day = i64::from(local.hour()) * 3600 + i64::from(local.minute()) * 60 + i64::from(local.second());
        units.into_iter().find(|(_, matches)| !matches).map(|(unit, _)| unit - of_day % unit)
    }
}

impl Field {
    /// A list of `*`, `?`, `N` and `N-M`, each perhaps with `/STEP`. `names` are those of the values, from the least on.
    fn parse(text: &str, bounds: RangeInclusive<usize>, names: &[&str]) -> Option<Self> {
        let (least, most) = (*bounds.start(), *bounds.end());
        let value = |word: &str| match names.iter().position(|name| name.eq_ignore_ascii_case(word)) {
            Some(place) => Some(least + place),
            None => word.parse().ok().filter(|value| bounds.contains(value)),
        };
        let mut field = Self::default();
        for item in text.split(',').filter(|item| !item.is_empty()) {
            let (range, step) = item.split_once('/').unwrap_or((item, "1"));
            let step = step.parse().ok().filter(|step| *step > 0)?;
            let is_star = matches!(range.split('-').next(), Some("*" | "?"));
            let (first, last) = match range.split_once('-') {
                _ if is_star => (least, most),
                // nats-server refuses `FRI-SUN`, but stored schedules may say so.
                Some((first, last)) if names == WEEKDAYS && last.eq_ignore_ascii_case("sun") && value(first)? > 0 => {
                    (value(first)?, most + 1)
                }
                Some((first, last)) => (value(first)?, value(last)?),
                None if item.contains('/') => (value(range)?, most),
                None => (value(range)?, value(range)?),
            };
            if first > last {
                return None;
            }
            (first..=last).step_by(step).for_each(|value| field.values |= 1 << (value % (most + 1)));
            field.is_any |= is_star && step == 1;
        }
        Some(field)
    }

    fn has(self, value: i8) -> bool {
        (self.values >> value) & 1 == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next three times, in UTC, from the month to the minute.
    fn times(text: &str, zone: &TimeZone, after: &str) -> [String; 3] {
        let (cron, mut second) = (Cron::parse(text).unwrap(), after.parse::<Timestamp>().unwrap().as_second());
        [(); 3].map(|()| {
            second = cron.next(zone, second).unwrap();
            Timestamp::from_second(second).unwrap().to_string()[5..16].to_owned()
        })
    }

    #[test]
    fn either_day_field_suffices_unless_one_is_a_star() {
        for (day, weekday, expected) in [
            ("4", "MON", [4, 6, 13]),
            ("*", "1", [6, 13, 20]),
            ("?", "1", [6, 13, 20]),
            ("*/1", "1", [6, 13, 20]),
            ("4,*", "1", [6, 13, 20]),
            ("1-31", "1", [2, 3, 4]),
            ("*/10", "1", [6, 11, 13]),
            ("4", "*/7", [4, 5, 12]),
            ("*", "5/2", [3, 10, 17]),
            ("*", "sat-sun", [4, 5, 11]),
        ] {
            // 1 July 2026 is a Wednesday.
            let found = times(&format!("0 0 0 {day} * {weekday}"), &TimeZone::UTC, "2026-07-01T00:00:00Z");
            assert_eq!(found, expected.map(|day| format!("07-{day:02}T00:00")), "{day} {weekday}");
        }
    }

    #[test]
    fn daylight_saving_skips_and_repeats() {
        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        for (text, after, expected) in [
            ("0 30 2 * * *", "2026-03-28T00:00:00Z", ["03-28T01:30", "03-30T00:30", "03-31T00:30"]),
            ("0 30 2 * * *", "2026-10-24T12:00:00Z", ["10-25T00:30", "10-25T01:30", "10-26T01:30"]),
            ("0 0 0 * * 1", "2026-03-20T00:00:00Z", ["03-22T23:00", "03-29T22:00", "04-05T22:00"]),
        ] {
            assert_eq!(times(text, &berlin, after), expected, "{text} after {after}");
        }
    }
}
