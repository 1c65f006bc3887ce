//! The `compression` setting of routes and leafnodes, and what two servers make of their settings.

use std::time::Duration;

use super::grammar::Value;
use super::keys::{Item, Key, KeyReader, read};
use crate::wire::s2::Level;

/// The ways to write the setting, for the sample file.
pub(crate) const FORMS: &str = "string, boolean, or { mode, rtt_thresholds }";

const DEFAULT_THRESHOLDS_MS: [u64; 3] = [10, 50, 100];
const LEVELS: [Level; 4] = [Level::Uncompressed, Level::Fast, Level::Better, Level::Best];

/// How a server wants its connections compressed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Compression {
    pub(crate) mode: Mode,
    /// For [`Mode::Auto`]: the longest round-trip time of each level.
    thresholds: Vec<Duration>,
}

/// A value of `compression`, in the configuration and in INFO.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    NotSupported,
    Off,
    /// Only if the other server asks for it.
    Accept,
    /// The level follows the round-trip time.
    Auto,
    Fixed(Level),
}

/// How this server compresses one connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Agreement {
    compression: Compression,
    /// The round-trip time as last measured.
    pub(crate) rtt: Duration,
}

impl Mode {
    pub(crate) const FAST: Self = Self::Fixed(Level::Fast);

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::NotSupported => "not supported",
            Self::Off => "off",
            Self::Accept => "accept",
            Self::Auto => "s2_auto",
            Self::Fixed(Level::Uncompressed) => "s2_uncompressed",
            Self::Fixed(Level::Fast) => "s2_fast",
            Self::Fixed(Level::Better) => "s2_better",
            Self::Fixed(Level::Best) => "s2_best",
        }
    }

    fn named(name: &str) -> Result<Self, String> {
        let mut all =
            [Self::NotSupported, Self::Off, Self::Accept, Self::Auto].into_iter().chain(LEVELS.map(Self::Fixed));
        all.find(|mode| mode.name() == name).ok_or_else(|| format!("unsupported compression mode {name:?}"))
    }

    /// As a configuration may spell it.
    fn configured(text: &str, on: Self) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "on" | "enabled" | "true" => Ok(on),
            "disabled" | "false" => Ok(Self::Off),
            "not_supported" => Ok(Self::NotSupported),
            // The default of leafnodes, or else that of routes.
            "" => Ok(if on == Self::Auto { on } else { Self::Accept }),
            short @ ("auto" | "fast" | "better" | "best") => Self::named(&format!("s2_{short}")),
            name => Self::named(name),
        }
    }
}

impl Compression {
    pub(crate) fn new(mode: Mode) -> Self {
        Self { mode, thresholds: DEFAULT_THRESHOLDS_MS.map(Duration::from_millis).to_vec() }
    }

    /// The outcome with a server whose INFO says `announced`, which is empty if it says nothing.
    ///
    /// # Errors
    /// That is no mode.
    pub(crate) fn agree(&self, announced: &str, rtt: Duration) -> Result<Agreement, String> {
        let theirs = if announced.is_empty() { Mode::NotSupported } else { Mode::named(announced)? };
        let mode = match (self.mode, theirs) {
            (Mode::NotSupported, _) | (_, Mode::NotSupported) => Mode::NotSupported,
            (_, Mode::Off) | (Mode::Accept, Mode::Accept) => Mode::Off,
            (Mode::Accept, Mode::Auto) => Mode::FAST,
            (Mode::Accept, theirs) => theirs,
            (own, _) => own,
        };
        Ok(Agreement { compression: Self { mode, ..self.clone() }, rtt })
    }
}

impl Agreement {
    /// Whether the connection carries frames of S2.
    pub(crate) fn compresses(&self) -> bool {
        self.level().is_some()
    }

    /// The level of what is sent now.
    pub(crate) fn level(&self) -> Option<Level> {
        let Compression { mode, thresholds } = &self.compression;
        match mode {
            Mode::NotSupported | Mode::Off | Mode::Accept => None,
            Mode::Fixed(level) => Some(*level),
            Mode::Auto => {
                // Whoever gives fewer than three thresholds wants none of the levels beyond them.
                let highest = if thresholds.len() < 3 { thresholds.len() } else { LEVELS.len() } - 1;
                let fits = |limit: &Duration| !limit.is_zero() && self.rtt <= *limit;
                Some(LEVELS[thresholds.iter().position(fits).unwrap_or(highest)])
            }
        }
    }

    /// What the other server is told.
    pub(crate) fn announced(&self) -> &'static str {
        self.compression.mode.name()
    }

    /// What monitoring shows.
    pub(crate) fn name(&self) -> &'static str {
        self.level().map_or(self.compression.mode, Mode::Fixed).name()
    }
}

#[derive(Default)]
struct Block {
    mode: String,
    thresholds: Vec<Duration>,
}

const KEYS: &[Key<Block>] = &[
    Key::any_text(&["mode"], "s2_auto", "off, accept, s2_fast, s2_better, s2_best or s2_auto", |block, text| {
        block.mode = text.to_owned()
    }),
    Key::other(
        &["rtt_thresholds", "thresholds", "rtts", "rtt"],
        "array of durations",
        "[ \"10ms\", \"50ms\", \"100ms\" ]",
        "Round-trip times at which s2_auto changes its level",
        |block, item, _| {
            let texts = read::array_of_texts(item.node)?;
            block.thresholds = texts.iter().map(|text| read::duration_text(text)).collect::<Result<_, _>>()?;
            Ok(())
        },
    ),
];

/// Reads the setting; `on` is what `true` means.
pub(crate) fn read(item: &Item<'_>, reader: &mut KeyReader, on: Mode) -> Result<Compression, String> {
    let mut block = Block::default();
    match &item.node.value {
        Value::Text(text) => block.mode.clone_from(text),
        Value::Boolean(is_on) => block.mode = is_on.to_string(),
        Value::Map(map) => reader.keys(map, KEYS, &mut block),
        other => {
            return Err(format!("field \"{}\" should be a boolean or a structure, got {}", item.key, other.kind()));
        }
    }
    let mode = Mode::configured(&block.mode, on)?;
    if mode != Mode::Auto || block.thresholds.is_empty() {
        return Ok(Compression::new(mode));
    }
    Ok(Compression { mode, thresholds: checked(block.thresholds)? })
}

/// A threshold of zero skips its level.
fn checked(mut thresholds: Vec<Duration>) -> Result<Vec<Duration>, String> {
    while thresholds.pop_if(|last| last.is_zero()).is_some() {}
    if !thresholds.iter().filter(|limit| !limit.is_zero()).is_sorted() {
        return Err(format!("RTT threshold values {thresholds:?} should be in ascending order"));
    }
    if !(1..=LEVELS.len()).contains(&thresholds.len()) {
        return Err(format!("compression mode \"s2_auto\" takes 1 to 4 RTT thresholds, got {}", thresholds.len()));
    }
    Ok(thresholds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_settings_give_one_outcome() {
        for (own, theirs, outcome) in [
            ("off", "s2_best", "off"),
            ("best", "off", "off"),
            ("fast", "", "not supported"),
            ("accept", "accept", "off"),
            ("accept", "s2_auto", "s2_fast"),
            ("accept", "s2_better", "s2_better"),
            ("Best", "s2_fast", "s2_best"),
            ("on", "accept", "s2_uncompressed"),
        ] {
            let compression = Compression::new(Mode::configured(own, Mode::Auto).unwrap());
            assert_eq!(compression.agree(theirs, Duration::ZERO).unwrap().name(), outcome, "{own} with {theirs}");
        }
        assert!(Compression::new(Mode::Auto).agree("zip", Duration::ZERO).is_err());
    }

    #[test]
    fn the_level_follows_the_round_trip_time() {
        let level = |thresholds: &[u64], rtt| {
            let thresholds = checked(thresholds.iter().copied().map(Duration::from_millis).collect()).ok()?;
            Compression { mode: Mode::Auto, thresholds }.agree("accept", Duration::from_millis(rtt)).ok()?.level()
        };
        assert_eq!([10, 11, 100, 101].map(|rtt| level(&DEFAULT_THRESHOLDS_MS, rtt)), LEVELS.map(Some));
        assert_eq!(level(&[0, 0, 5], 0), Some(Level::Better));
        assert_eq!(level(&[5, 9, 0], 500), Some(Level::Fast));
        for wrong in [&[0][..], &[9, 5], &[1, 2, 3, 4, 5]] {
            assert_eq!(level(wrong, 1), None, "{wrong:?}");
        }
    }
}
