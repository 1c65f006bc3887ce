//! Durations as monitoring shows them.

use std::time::Duration;

use crate::base::clock::Moment;
use crate::config::values::duration;

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
const YEAR: u64 = 365 * DAY;

/// Time from `earlier` to `later` such as `1y2d3h4m5s`, beginning with the largest unit that is not zero.
pub(super) fn elapsed(later: Moment, earlier: Moment) -> String {
    let seconds = later.since(earlier).as_secs();
    let units = [
        (seconds / YEAR, 'y'),
        (seconds % YEAR / DAY, 'd'),
        (seconds % DAY / HOUR, 'h'),
        (seconds % HOUR / MINUTE, 'm'),
    ];
    let larger = units.iter().skip_while(|(count, _)| *count == 0).map(|(count, unit)| format!("{count}{unit}"));
    format!("{}{}s", String::from_iter(larger), seconds % MINUTE)
}

/// A round trip. Below a millisecond the reference shows whole microseconds.
pub(super) fn rtt(nanos: u64) -> String {
    let nanos = if (1_000..1_000_000).contains(&nanos) { nanos / 1_000 * 1_000 } else { nanos };
    duration::format(Duration::from_nanos(nanos))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::Tick;
    use std::time::SystemTime;

    fn at(nanos: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_nanos(nanos)
    }

    /// Leading zero units are left out, inner ones are shown, as the reference does after eight minutes: `8m0s`. What
    /// the calendar says does not matter.
    #[test]
    fn elapsed_times() {
        let cases = [
            (0, "0s"),
            (59, "59s"),
            (60, "1m0s"),
            (480, "8m0s"),
            (HOUR + 5, "1h0m5s"),
            (DAY, "1d0h0m0s"),
            (YEAR + 2 * DAY + 3 * HOUR + 4 * MINUTE + 5, "1y2d3h4m5s"),
        ];
        let moment = |nanos, label| Moment { tick: Tick::from_nanos(nanos), label: at(label) };
        for (seconds, text) in cases {
            for label in [0, YEAR * 1_000_000_000] {
                assert_eq!(elapsed(moment(seconds * 1_000_000_000 + 999, label), moment(0, DAY)), text);
            }
        }
        assert_eq!(elapsed(moment(0, DAY), moment(5_000_000_000, 0)), "0s");
    }
}
