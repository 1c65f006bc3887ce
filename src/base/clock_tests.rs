use super::*;

const SECOND: i64 = 1_000_000_000;
const HOUR: i64 = 3600 * SECOND;
const NOON: Time = 1_700_000_000 * SECOND;

/// A calendar that can be set.
struct Rig {
    now: Tick,
    /// By how much the calendar is ahead of the monotonic clock.
    ahead: i64,
    clock: Clock,
}

impl Rig {
    fn new() -> Self {
        let now = Tick::new(5 * SECOND);
        Self { now, ahead: NOON, clock: Clock::new(now, NOON + 5 * SECOND) }
    }

    fn pass(&mut self, nanos: i64) -> Time {
        self.now += nanos;
        self.clock.set(self.now, self.ahead + (self.now - Tick::default()));
        self.clock.time()
    }
}

#[test]
fn labels_are_those_of_the_calendar_and_never_go_back() {
    let mut rig = Rig::new();
    assert_eq!(rig.pass(SECOND), NOON + 6 * SECOND);
    rig.ahead += HOUR;
    assert_eq!(rig.pass(SECOND), NOON + HOUR + 7 * SECOND, "it has been set forward");
    rig.ahead -= HOUR;
    assert_eq!(rig.pass(0), NOON + HOUR + 7 * SECOND, "it has been set back");
    assert_eq!(rig.pass(HOUR), NOON + HOUR + 7 * SECOND + HOUR / 2, "half as fast");
    assert_eq!(rig.pass(HOUR), NOON + 2 * HOUR + 7 * SECOND, "the calendar has caught up");
    assert_eq!(rig.pass(HOUR), NOON + 3 * HOUR + 7 * SECOND);
}

#[test]
fn a_calendar_that_is_corrected_a_little_is_followed() {
    let mut rig = Rig::new();
    for step in 0..1_000 {
        rig.ahead += if step % 3 == 0 { -STEP_NS / 2 } else { STEP_NS / 2 };
        let before = rig.clock.time();
        let time = rig.pass(SECOND);
        let calendar = rig.ahead + (rig.now - Tick::default());
        assert!(time > before && (time - calendar).abs() <= STEP_NS, "{time}, the calendar says {calendar}");
    }
}

/// Whatever happens to the calendar, the moment of each label is known as long as that of the latest ones.
#[test]
fn a_label_tells_its_moment() {
    for seed in 0..200 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut rig = Rig::new();
        let mut given = Vec::new();
        for _ in 0..SPANS_MAX / 2 {
            rig.ahead += match rng.u8(..4) {
                0 => rng.i64(-2 * HOUR..2 * HOUR),
                1 => rng.i64(-SECOND..SECOND),
                _ => 0,
            };
            let time = rig.pass(rng.i64(SECOND..HOUR));
            assert!(given.last().is_none_or(|(before, _)| *before < time), "seed {seed}: each has a label of its own");
            given.push((time, rig.now));
            for (time, tick) in &given {
                let known = rig.clock.tick_of(*time);
                assert!((known - *tick).abs() <= 2 * STEP_NS, "seed {seed}: {time} was at {tick:?}, not {known:?}");
                assert!((rig.clock.time_at(*tick) - time).abs() <= 2 * STEP_NS, "seed {seed}");
                assert!(rig.clock.time_at(known) >= *time, "seed {seed}: what is due at {known:?} is due then");
            }
        }
    }
}

#[test]
fn a_calendar_that_is_set_for_ever_takes_no_memory() {
    let mut rig = Rig::new();
    for step in 0..10 * SPANS_MAX {
        rig.ahead += if step % 2 == 0 { HOUR } else { -HOUR };
        rig.pass(SECOND);
    }
    assert_eq!(rig.clock.spans.len(), SPANS_MAX);
    let time = rig.clock.time();
    assert_eq!(rig.clock.tick_of(time), rig.now);
}

#[test]
fn what_was_before_the_start_is_as_old_as_the_calendar_says() {
    let mut rig = Rig::new();
    let old = NOON - HOUR;
    assert_eq!(rig.now - rig.clock.tick_of(old), HOUR + 5 * SECOND);
    assert_eq!(rig.clock.time_at(rig.clock.tick_of(old)), old);
    rig.ahead += 24 * HOUR;
    rig.pass(SECOND);
    assert_eq!(rig.now - rig.clock.tick_of(old), HOUR + 6 * SECOND, "a jump makes nothing older");
}

#[test]
fn labels_go_on_over_a_restart() {
    let start = || Clock::new(Tick::default(), NOON);
    assert_eq!(start().go_on_from(None).time(), NOON);
    assert_eq!(start().go_on_from(Some(NOON - 1)).time(), NOON);
    let mut ahead = start().go_on_from(Some(NOON + HOUR));
    assert_eq!(ahead.time(), NOON + HOUR + 1);
    ahead.set(Tick::new(SECOND), NOON + SECOND);
    assert_eq!(ahead.time(), NOON + HOUR + SECOND / 2 + 1);
    for (label, age) in [(NOON + HOUR, 0), (NOON + 1, 0), (NOON, 0), (NOON - HOUR, HOUR)] {
        assert_eq!(Tick::default() - ahead.tick_of(label), age, "no older than the calendar said");
    }
    let wrong = start().go_on_from(Some(NOON + 1000 * HOUR));
    assert_eq!(wrong.time(), NOON, "a calendar was wrong by weeks then");
}

#[test]
fn appointments_are_on_the_calendar() {
    let mut rig = Rig::new();
    rig.ahead -= HOUR;
    rig.pass(SECOND);
    let calendar = rig.ahead + (rig.now - Tick::default());
    assert_eq!(rig.clock.appointment(calendar + SECOND), rig.now + SECOND);
}

#[test]
fn timestamps() {
    let cases = [
        (1_795_486_318_224_943_880, "2026-11-24T02:11:58.22494388Z"),
        (1_795_486_318_000_000_000, "2026-11-24T02:11:58Z"),
        (1_795_486_318_000_000_001, "2026-11-24T02:11:58.000000001Z"),
        (0, "1970-01-01T00:00:00Z"),
    ];
    for (nanos, text) in cases {
        assert_eq!(timestamp(UNIX_EPOCH + Duration::from_nanos(nanos)), text);
    }
}
