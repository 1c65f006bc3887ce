//! The small notations that options are written in: booleans, sizes, ports, processor lists.
//!
//! Every function returns either a value in range or a phrase that completes "unusable value …: …".

pub(crate) mod duration;

use crate::config::{IoMethod, PortSpec};

/// Most shards in one server: masks have a bit for each, and each pair has a ring.
pub(crate) const SHARDS_MAX: usize = 64;

/// Reads the booleans that Go's flag package takes.
pub(crate) fn boolean(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(false),
        _ => Err("neither true nor false".to_owned()),
    }
}

/// Reads how shards do their I/O; `auto` leaves it to the server.
pub(crate) fn io_method(text: &str) -> Result<Option<IoMethod>, String> {
    match text {
        "auto" => Ok(None),
        "uring" => Ok(Some(IoMethod::Uring)),
        "epoll" => Ok(Some(IoMethod::Epoll)),
        _ => Err("neither uring, epoll nor auto".to_owned()),
    }
}

/// The empty text means none.
pub(crate) fn non_empty<'a, T: From<&'a str>>(text: &'a str) -> Option<T> {
    (!text.is_empty()).then(|| text.into())
}

/// Tags: in lower case, without blanks around them, each of them once.
pub(crate) fn tags(texts: &[String]) -> Vec<String> {
    let mut tags = Vec::new();
    for tag in texts.iter().map(|text| text.trim().to_lowercase()) {
        if !tag.is_empty() && !tags.contains(&tag) {
            tags.push(tag);
        }
    }
    tags
}

/// Reads a whole number. It may have a suffix, as sizes have: `k m g…` are powers of 1000, `kb ki kib mb…` powers of
/// 1024, in any letter case.
pub(crate) fn integer(text: &str) -> Result<i64, String> {
    let malformed = || "not a whole number such as 100, 64KB or 8MiB".to_owned();
    let magnitude = text.strip_prefix('-').unwrap_or(text);
    let digits = magnitude.bytes().take_while(u8::is_ascii_digit).count();
    let (number, suffix) = magnitude.split_at(digits);
    let number: i64 = number.parse().map_err(|_| malformed())?;
    let factor = if suffix.is_empty() { 1 } else { multiplier(suffix).ok_or_else(malformed)? };
    let number = number.checked_mul(factor).ok_or_else(|| "too large".to_owned())?;
    Ok(if magnitude.len() == text.len() { number } else { -number })
}

/// `k` is 1000; `kb`, `ki` and `kib` are 1024; and so on, in any letter case.
pub(crate) fn multiplier(suffix: &str) -> Option<i64> {
    let suffix = suffix.to_ascii_lowercase();
    "kmgtpe".chars().zip(1..).find_map(|(letter, power)| match suffix.strip_prefix(letter)? {
        "" => Some(1000_i64.pow(power)),
        "b" | "i" | "ib" => Some(1024_i64.pow(power)),
        _ => None,
    })
}

/// Reads a port; -1 asks for a random one.
pub(crate) fn port(text: &str) -> Result<PortSpec, String> {
    if text == "-1" {
        return Ok(PortSpec::Any);
    }
    text.parse().map(PortSpec::Fixed).map_err(|_| "not a port (0 to 65535, or -1 for a random one)".to_owned())
}

/// Reads a list of processors, `0-7` or `0,2,4-5`. The order is kept and one processor may be named twice: each
/// entry is a shard.
pub(crate) fn processors(text: &str) -> Result<Vec<usize>, String> {
    let malformed = || "not a list of processors such as 0-7 or 0,2,4-5".to_owned();
    let mut list = Vec::new();
    for item in text.split(',') {
        let (first, last) = item.split_once('-').unwrap_or((item, item));
        let first: usize = first.trim().parse().map_err(|_| malformed())?;
        let last: usize = last.trim().parse().map_err(|_| malformed())?;
        if first > last {
            return Err(malformed());
        }
        if last - first >= SHARDS_MAX || list.len() + (last - first) >= SHARDS_MAX {
            return Err(format!("more than {SHARDS_MAX} shards"));
        }
        list.extend(first..=last);
    }
    Ok(list)
}

/// Writes a sorted list of processors as short as [`processors`] can read it: `0-3,8`.
pub(crate) fn format_processors(list: &[usize]) -> String {
    let runs = list.chunk_by(|cpu, next| cpu + 1 == *next).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    });
    Vec::from_iter(runs).join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Numbers follow the configuration grammar: bare suffixes are decimal, two-letter ones binary, blanks are errors.
    #[test]
    fn integers() {
        let cases: &[(&str, Option<i64>)] = &[
            ("0", Some(0)),
            ("4096", Some(4096)),
            ("1k", Some(1000)),
            ("1K", Some(1000)),
            ("1kb", Some(1024)),
            ("64KiB", Some(65536)),
            ("8MB", Some(8 << 20)),
            ("8mi", Some(8 << 20)),
            ("3G", Some(3_000_000_000)),
            ("1TiB", Some(1 << 40)),
            ("-1", Some(-1)),
            ("-1kb", Some(-1024)),
            ("1 MB", None),
            ("MB", None),
            ("1x", None),
            ("1kbb", None),
            ("--1", None),
            ("-", None),
            ("", None),
            ("99999999999P", None),
            ("99999999999999999999", None),
        ];
        for (text, number) in cases {
            assert_eq!(integer(text).ok(), *number, "{text:?}");
        }
    }

    #[test]
    fn ports() {
        assert_eq!(port("4222"), Ok(PortSpec::Fixed(4222)));
        assert_eq!(port("-1"), Ok(PortSpec::Any));
        for text in ["65536", "-2", "", "x", "1.5"] {
            assert!(port(text).is_err(), "{text:?}");
        }
    }

    /// Ranges, single processors and repetitions become one shard each, and the count is bounded.
    #[test]
    fn processor_lists() {
        let cases: &[(&str, Option<&[usize]>)] = &[
            ("0", Some(&[0])),
            ("0-3", Some(&[0, 1, 2, 3])),
            ("0,2,4-5", Some(&[0, 2, 4, 5])),
            ("1,1", Some(&[1, 1])),
            ("", None),
            ("a", None),
            ("3-1", None),
            ("0,,1", None),
            ("0-", None),
            ("0-99999999999", None),
        ];
        for (text, list) in cases {
            assert_eq!(processors(text).ok().as_deref(), *list, "{text:?}");
        }
        assert_eq!(processors("0-63").map(|l| l.len()), Ok(64));
        assert!(processors("0-63,0").is_err());
        assert_eq!(format_processors(&[0, 1, 2, 5, 7, 8]), "0-2,5,7-8");
        assert_eq!(format_processors(&[]), "");
    }
}
