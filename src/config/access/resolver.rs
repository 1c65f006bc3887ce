//! Where the JWTs of accounts come from: the key `resolver`.

use std::mem::discriminant;
use std::path::PathBuf;
use std::time::Duration;

use crate::config::Secret;
use crate::config::grammar::Value;
use crate::config::keys::{Item, Key, KeyReader};

/// How long a lookup waits, unless the block says so: a little less than a login may take.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(1900);
/// How often a resolver compares what it has with other servers, unless the block says so.
pub(crate) const INTERVAL: Duration = Duration::from_secs(60);
/// Shorter times between two requests for the same thing would keep servers busy with nothing else.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Longer times mean never as well, and could not be added to a moment.
const TIME_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);
const CACHE_LIMIT: usize = 1000;

const WRONG: &str =
    "error parsing account resolver, should be MEM, URL(\"url\"), or a map with dir and type full or cache";

/// Source of the JWTs of accounts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Resolver {
    /// `resolver_preload`.
    Memory,
    /// A web server. The URL ends with a slash, and may hold a password.
    Url(Secret),
    /// A directory, and other servers.
    Directory(Directory),
}

impl Resolver {
    /// Whether a reload can make it `other`. Its type decides what the server subscribes to, and its directory what it has.
    pub(crate) fn can_become(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Directory(old), Self::Directory(new)) => {
                old.path == new.path && discriminant(&old.kind) == discriminant(&new.kind)
            }
            _ => discriminant(self) == discriminant(other),
        }
    }
}

/// A resolver that keeps JWTs in files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Directory {
    pub(crate) path: PathBuf,
    pub(crate) kind: Kind,
    /// Files.
    pub(crate) limit: usize,
    /// How long a lookup waits for other servers.
    pub(crate) timeout: Duration,
}

/// Which accounts a directory has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// All. They are compared with those of another server at this interval.
    Full { interval: Duration, deletion: Deletion },
    /// Those that are in use. Each is looked up again when it is `ttl` old.
    Cache { ttl: Option<Duration> },
}

/// What a request to delete an account does to its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Deletion {
    Refused,
    Rename,
    Remove,
}

/// The block as the file has it.
#[derive(Default)]
pub(crate) struct Block {
    kind: String,
    dir: Option<PathBuf>,
    allow_delete: bool,
    hard_delete: Option<bool>,
    interval: Duration,
    timeout: Option<Duration>,
    ttl: Duration,
    limit: i64,
}

pub(crate) const KEYS: &[Key<Block>] = &[
    Key::any_text(&["type"], "full", "full or cache", |block, text| block.kind = text.to_ascii_lowercase()),
    Key::path(&["dir"], "\"/var/lib/leat/jwt\"", "Directory of the JWTs", |block, path| block.dir = path),
    Key::boolean(&["allow_delete"], "false", "full: accounts may be deleted by request", |block, on| {
        block.allow_delete = on;
    }),
    Key::boolean(&["hard_delete"], "false", "full: deleted JWTs are not renamed but removed", |block, on| {
        block.hard_delete = Some(on);
    }),
    Key::duration(&["interval"], "\"1m\"", "full: time between comparisons with other servers", |block, time| {
        block.interval = time;
    }),
    Key::duration(&["timeout"], "\"1900ms\"", "How long a lookup waits for other servers", |block, time| {
        block.timeout = Some(time);
    }),
    Key::duration(
        &["ttl"],
        "\"1h\"",
        "cache: age at which a JWT is looked up again; never if absent",
        |block, time| {
            block.ttl = time;
        },
    ),
    Key::any_integer(
        &["limit"],
        "1000",
        "JWTs in the directory; if absent 1000 in a cache, else any number",
        |block, n| block.limit = n,
    ),
];

/// Reads `resolver`.
pub(crate) fn resolver(item: &Item<'_>, reader: &mut KeyReader) -> Result<Resolver, String> {
    match &item.node.value {
        Value::Text(text) => match text.trim().split_at_checked(4) {
            Some((word, rest)) if word.eq_ignore_ascii_case("URL(") => {
                url(rest.strip_suffix(')').ok_or(WRONG)?.trim().trim_matches('"'))
            }
            _ if ["MEM", "MEMORY"].iter().any(|word| text.trim().eq_ignore_ascii_case(word)) => Ok(Resolver::Memory),
            _ => Err(WRONG.to_owned()),
        },
        Value::Map(map) => reader.block(map, KEYS).finish().map_err(str::to_owned),
        other => Err(format!("expected {} to be a string or a map, got {}", item.key, other.kind())),
    }
}

/// The resolver that asks below this URL.
pub(crate) fn url(text: &str) -> Result<Resolver, String> {
    let base = format!("{}/", text.strip_suffix('/').unwrap_or(text));
    match base.parse::<hyper::Uri>() {
        Ok(url) if matches!(url.scheme_str(), Some("http" | "https")) => Ok(Resolver::Url(Secret::new(base))),
        // Not quoted, since it may hold a password.
        _ => Err("error parsing account resolver url: expected http://host/path or https://host/path".to_owned()),
    }
}

impl Block {
    fn finish(self) -> Result<Resolver, &'static str> {
        let given =
            |time: Duration| Some(time).filter(|time| !time.is_zero()).map(|time| time.clamp(INTERVAL_MIN, TIME_MAX));
        let (kind, limit) = match self.kind.as_str() {
            "mem" | "memory" => return Ok(Resolver::Memory),
            "full" if !self.ttl.is_zero() => return Err("FULL does not accept ttl"),
            "full" => {
                let deletion = match (self.allow_delete, self.hard_delete) {
                    (false, Some(_)) => return Err("hard_delete has no effect without delete"),
                    (false, None) => Deletion::Refused,
                    (true, Some(true)) => Deletion::Remove,
                    (true, _) => Deletion::Rename,
                };
                (Kind::Full { interval: given(self.interval).unwrap_or(INTERVAL), deletion }, usize::MAX)
            }
            "cache" if !self.interval.is_zero() => return Err("CACHE does not accept sync"),
            "cache" if self.allow_delete => return Err("CACHE does not accept allow_delete"),
            "cache" if self.hard_delete.is_some() => return Err("CACHE does not accept hard_delete"),
            "cache" => (Kind::Cache { ttl: given(self.ttl) }, CACHE_LIMIT),
            _ => return Err(WRONG),
        };
        let path = self.dir.ok_or("dir has no value and needs to point to a directory")?;
        if self.timeout.is_some_and(|timeout| timeout.is_zero()) {
            return Err("the timeout of the resolver must be more than zero");
        }
        let limit = usize::try_from(self.limit).ok().filter(|limit| *limit > 0).unwrap_or(limit);
        Ok(Resolver::Directory(Directory { path, kind, limit, timeout: self.timeout.unwrap_or(TIMEOUT).min(TIME_MAX) }))
    }
}
