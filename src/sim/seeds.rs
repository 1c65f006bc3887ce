//! Which seeds a test looks at: a few that are the same each time, and then others, as many as its time allows.
//!
//! `LEAT_SIM_SECONDS` is the time of each test. `LEAT_SIM_SEED=17 LEAT_SIM_SEEDS=1` looks at one seed, whatever the
//! time; without the first of the two, `LEAT_SIM_SEEDS` counts from zero on. `LEAT_SIM_SEED=0` alone, as in the gate,
//! goes on in order from the fixed seeds until the time is up, so that no run meets seeds of its own.

use std::env;
use std::iter;
use std::mem;
use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

/// The time of a test if nobody says how long it is to be.
const SECONDS: u64 = 1;

/// Seeds of a test, in order. What ran is told at the end, or how to run the one again that has failed.
pub(super) struct Seeds {
    /// Stretches that have run, the last of which goes on.
    ran: Vec<Range<u64>>,
    /// So many more run whatever the time.
    surely: u64,
    /// Others run until then.
    until: Option<Instant>,
    /// Those begin at another place each time.
    elsewhere: bool,
}

/// The first `fixed` seeds, and others in what is left of the time.
pub(super) fn seeds(fixed: u64) -> Seeds {
    let time = Duration::from_secs(number("LEAT_SIM_SECONDS").unwrap_or(SECONDS));
    Seeds::new(number("LEAT_SIM_SEED"), number("LEAT_SIM_SEEDS"), fixed, time)
}

/// Whether the seeds that are the same each time are among those of this run: only then must each thing have happened.
pub(super) fn are_fixed() -> bool {
    include_fixed(number("LEAT_SIM_SEED"), number("LEAT_SIM_SEEDS"))
}

fn include_fixed(first: Option<u64>, count: Option<u64>) -> bool {
    first.unwrap_or(0) == 0 && count.is_none()
}

pub(super) fn number(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().unwrap_or_else(|error| panic!("{name}: {error}")))
}

impl Seeds {
    fn new(first: Option<u64>, count: Option<u64>, fixed: u64, time: Duration) -> Self {
        let begin = first.unwrap_or(0);
        Self {
            ran: iter::once(begin..begin).collect(),
            surely: count.unwrap_or(fixed),
            until: count.is_none().then(|| Instant::now() + time),
            elsewhere: first.is_none(),
        }
    }
}

impl Iterator for Seeds {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        if let Some(left) = self.surely.checked_sub(1) {
            self.surely = left;
        } else if self.until.is_none_or(|until| Instant::now() >= until) {
            return None;
        } else if mem::take(&mut self.elsewhere) {
            let begin = fastrand::u64(1 << 20..1 << 40);
            self.ran.push(begin..begin);
        }
        let current = self.ran.last_mut()?;
        current.end += 1;
        Some(current.end - 1)
    }
}

impl Drop for Seeds {
    fn drop(&mut self) {
        let test = thread::current().name().unwrap_or("sim").to_owned();
        if thread::panicking() {
            let seed = self.ran.last().map_or(0, |ran| ran.end.saturating_sub(1));
            eprintln!("seed {seed} failed; again with: LEAT_SIM_SEED={seed} LEAT_SIM_SEEDS=1 cargo test --lib {test}");
        } else if self.until.is_some() {
            let ran = self.ran.iter().map(|ran| format!("{} to {}", ran.start, ran.end.saturating_sub(1)));
            eprintln!("{test}: seeds {}", ran.collect::<Vec<_>>().join(", "));
        } else {
            eprintln!("{}", super::branches::tally());
        }
    }
}

#[test]
fn a_test_ends_with_its_time_and_not_before_its_fixed_seeds() {
    assert!(Seeds::new(None, None, 3, Duration::ZERO).eq(0..3));
    assert!(Seeds::new(Some(7), None, 3, Duration::ZERO).eq(7..10));
    assert!(Seeds::new(Some(7), Some(1), 3, Duration::MAX / 4).eq([7]));
    let mut seeds = Seeds::new(None, None, 2, Duration::from_secs(3600));
    let others = seeds.by_ref().skip(2).take(100).collect::<Vec<_>>();
    assert!(others[0] >= 1 << 20 && others.is_sorted_by(|one, next| one + 1 == *next), "{others:?}");
    seeds.until = Some(Instant::now());
    assert_eq!(seeds.next(), None);
}

#[test]
fn seeds_from_zero_on_are_the_same_each_time() {
    let seeds = Seeds::new(Some(0), None, 2, Duration::from_secs(3600));
    assert!(seeds.take(100).eq(0..100));
    assert!(include_fixed(None, None) && include_fixed(Some(0), None));
    assert!(!include_fixed(Some(7), None) && !include_fixed(Some(0), Some(1)) && !include_fixed(None, Some(1)));
}
