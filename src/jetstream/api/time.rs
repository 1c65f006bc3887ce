//! Times as the API writes them.

use jiff::Timestamp;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::base::clock::Time;

/// What stands for no time at all.
const ZERO: &str = "0001-01-01T00:00:00Z";

/// A time in RFC 3339, UTC, with as many digits as it needs. `None` is written as the year one.
///
/// A [`Time`] reaches from 1677 to 2262. Other times are read as the nearest one that there is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WireTime(pub(crate) Option<Time>);

impl WireTime {
    /// The year one where it is a time, and does not stand for none.
    pub(crate) const YEAR_ONE: Self = Self(Some(Time::MIN));

    /// Reads a member that is absent when it is not set.
    pub(crate) fn deserialize_given<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        parse(&String::deserialize(deserializer)?).map(|time| Self(Some(time))).map_err(serde::de::Error::custom)
    }

    /// As text.
    pub(crate) fn text(self) -> String {
        let time =
            self.0.filter(|_| self != Self::YEAR_ONE).and_then(|time| Timestamp::from_nanosecond(time.into()).ok());
        time.map_or_else(|| ZERO.to_owned(), |time| time.to_string())
    }

    /// Whether it is none.
    pub(crate) fn is_none(&self) -> bool {
        self.0.is_none()
    }
}

impl Serialize for WireTime {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text())
    }
}

impl<'de> Deserialize<'de> for WireTime {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::deserialize_given(deserializer).map(|time| if time == Self::YEAR_ONE { Self(None) } else { time })
    }
}

/// The [`Time`] that is nearest to a text in RFC 3339. Only the beginning of the year one gives [`Time::MIN`].
pub(super) fn parse(text: &str) -> Result<Time, jiff::Error> {
    // Clients write the last day of 9999 for "never", and a `Timestamp` ends before it.
    let time: Timestamp = match text.strip_prefix("9999-") {
        Some(rest) => format!("9998-{rest}").parse()?,
        None => text.parse()?,
    };
    let nearest = time.as_nanosecond().clamp((Time::MIN + 1).into(), Time::MAX.into()) as Time;
    // Some clients write the year one in their own time zone.
    Ok(if text.starts_with("0001-01-01") || text.starts_with("0000-12-31") { Time::MIN } else { nearest })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_come_back() {
        for text in ["\"2026-11-23T05:25:45.226173937Z\"", "\"2026-11-23T05:25:45Z\"", "\"0001-01-01T00:00:00Z\""] {
            let time: WireTime = serde_json::from_str(text).unwrap();
            assert_eq!(serde_json::to_string(&time).unwrap(), text);
        }
        let other: WireTime = serde_json::from_str("\"2026-11-23T07:25:45.5+02:00\"").unwrap();
        assert_eq!(other.text(), "2026-11-23T05:25:45.5Z");
    }
}
