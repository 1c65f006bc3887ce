//! The names in an archive. None has a text of a user in it.

use std::fmt;

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use crate::base::clock::Time;

pub(super) const POINTS: &str = "points";
pub(super) const DATA: &str = "data";
const TIERS: &str = "tiers-";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Protocol {
    JetStream,
    Streaming,
}

/// Whose streams or channels they are.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Source {
    pub(crate) protocol: Protocol,
    id: String,
    /// It has the objects of [tiering](super::tiering), and no backup.
    pub(super) is_of_tiers: bool,
}

/// Where all of one stream is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Folder {
    pub(crate) source: Source,
    name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PointName {
    pub(super) time: Time,
    /// Zero for none.
    pub(super) parent: Time,
    pub(super) kind: PointKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PointKind {
    Complete,
    Partial,
    Deleted,
}

impl Protocol {
    /// What the names of its sources begin with.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::JetStream => "jetstream",
            Self::Streaming => "streaming",
        }
    }
}

impl Source {
    pub(crate) fn new(protocol: Protocol, id: &[u8]) -> Self {
        Self { protocol, id: HEXLOWER.encode(id), is_of_tiers: false }
    }

    /// `None` for what else may be in an archive.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let (protocol, id) = name.split_once('-')?;
        let protocol = [Protocol::JetStream, Protocol::Streaming].into_iter().find(|it| it.name() == protocol)?;
        HEXLOWER.decode(id.as_bytes()).ok().map(|id| Self::new(protocol, &id))
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}-{}", if self.is_of_tiers { TIERS } else { "" }, self.protocol.name(), self.id)
    }
}

/// What the folders of all streams with this name begin with.
fn name_hash(account: &str, stream: &str) -> String {
    // The name of a stream has no blank.
    HEXLOWER.encode(&Sha256::digest(format!("{stream} {account}"))[..16])
}

impl Folder {
    pub(super) fn new(source: &Source, account: &str, stream: &str, id: u64) -> Self {
        Self { source: source.clone(), name: format!("{}-{id:x}", name_hash(account, stream)) }
    }

    pub(super) fn parse(source: &Source, name: &str) -> Option<Self> {
        let (hash, id) = name.split_once('-')?;
        let is_own =
            hash.len() == 32 && HEXLOWER.decode(hash.as_bytes()).is_ok() && u64::from_str_radix(id, 16).is_ok();
        is_own.then(|| Self { source: source.clone(), name: name.to_owned() })
    }

    /// The reverse of its text, for one of tiering.
    pub(super) fn of_tier(path: &str) -> Option<Self> {
        let (source, name) = path.strip_prefix(TIERS)?.split_once('/')?;
        Self::parse(&Source { is_of_tiers: true, ..Source::parse(source)? }, name)
    }

    pub(super) fn is_of(&self, account: &str, stream: &str) -> bool {
        self.name.starts_with(&name_hash(account, stream))
    }

    /// Only one of tiering has that.
    pub(super) fn anchor(&self) -> String {
        format!("{self}/anchor")
    }

    pub(super) fn point(&self, name: PointName) -> String {
        format!("{self}/{POINTS}/{:019}-{}{}", name.time, name.parent, name.kind.suffix())
    }

    pub(super) fn data(&self, (time, random): (Time, u64)) -> String {
        format!("{self}/{DATA}/{time:019}-{random:016x}")
    }
}

impl fmt::Display for Folder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.source, self.name)
    }
}

/// The reverse of [`Folder::data`], for the last part of a path.
pub(super) fn parse_data(name: &str) -> Option<(Time, u64)> {
    let (time, random) = name.split_once('-')?;
    Some((time.parse().ok()?, u64::from_str_radix(random, 16).ok()?))
}

impl PointKind {
    fn suffix(self) -> &'static str {
        match self {
            Self::Complete => "",
            Self::Partial => ".partial",
            Self::Deleted => ".deleted",
        }
    }
}

impl PointName {
    /// The reverse of [`Folder::point`], for the last part of a path.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let (time, rest) = name.split_once('-')?;
        let kinds = [PointKind::Partial, PointKind::Deleted, PointKind::Complete];
        let (parent, kind) = kinds.into_iter().find_map(|kind| Some((rest.strip_suffix(kind.suffix())?, kind)))?;
        Some(Self { time: time.parse().ok().filter(|time| *time < Time::MAX / 2)?, parent: parent.parse().ok()?, kind })
    }
}
