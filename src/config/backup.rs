//! `leat { backup }` and `leat { tiering }`: where an archive is, how often it is written, and how long it keeps what is outdated.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::Secret;
use super::grammar::Map;
use super::keys::{Item, Key, KeyReader};
use super::values::non_empty;

pub(super) const BACKUP_INTERVAL: Duration = Duration::from_secs(60);
pub(super) const TIERING_INTERVAL: Duration = Duration::from_secs(5);
const RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Of both. It keeps the sums of times far from their limit.
const DURATION_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// One of the blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) location: Location,
    pub(crate) interval: Duration,
    pub(crate) retention: Duration,
}

/// Where an archive is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    Directory(PathBuf),
    Bucket(Bucket),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Bucket {
    pub(crate) name: String,
    /// Without a slash at either end.
    pub(crate) prefix: String,
    /// That of AWS if it is absent.
    pub(crate) endpoint: Option<String>,
    pub(crate) region: Option<String>,
    pub(crate) login: Login,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Login {
    Keys {
        id: Secret,
        secret: Secret,
        token: Option<Secret>,
    },
    /// As the instance, task or pod has it.
    Instance,
}

/// What an operator has written, in the block or as the arguments of a command.
#[derive(Clone, Debug, Default)]
pub(crate) struct Given {
    pub(crate) url: String,
    pub(crate) endpoint: Option<String>,
    pub(crate) region: Option<String>,
    pub(crate) uses_instance: bool,
    access_key_id: Option<String>,
    secret_access_key: Option<String>,
    interval: Option<Duration>,
    retention: Option<Duration>,
}

impl Given {
    pub(crate) fn new(url: &str) -> Self {
        Self { url: url.to_owned(), ..Self::default() }
    }

    /// What is not given is taken from the variables of AWS in the environment.
    pub(crate) fn location(&self) -> Result<Location, String> {
        let Some((scheme, rest)) = self.url.split_once("://") else { return self.directory(&self.url) };
        if scheme == "file" {
            return self.directory(rest);
        }
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = !name.is_empty() && name.bytes().all(|it| it.is_ascii_alphanumeric() || b".-_".contains(&it));
        let prefix = prefix.trim_end_matches('/');
        let is_part = |part: &str| !["", ".", ".."].contains(&part) && !part.contains(char::is_control);
        if scheme != "s3" || !is_name || !prefix.is_empty() && !prefix.split('/').all(is_part) {
            return Err("the place of an archive is a directory, or s3://BUCKET/PREFIX".to_owned());
        }
        let or_variable =
            |given: &Option<String>, name| given.clone().or_else(|| non_empty(&std::env::var(name).ok()?));
        let endpoint = or_variable(&self.endpoint, "AWS_ENDPOINT_URL").map(|url| url.trim_end_matches('/').to_owned());
        if !endpoint.as_deref().is_none_or(is_endpoint) {
            return Err("the endpoint of an archive is http://HOST:PORT or https://HOST, without a login".to_owned());
        }
        let region = or_variable(&self.region, "AWS_REGION");
        let keys = match (&self.access_key_id, &self.secret_access_key) {
            (None, None) if self.uses_instance => None,
            (None, None) => Some(
                ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"].map(|it| or_variable(&None, it)),
            ),
            (id, secret) => Some([id.clone(), secret.clone(), None]),
        };
        // They become parts of headers.
        if keys.iter().flatten().chain([&region]).flatten().any(|text| !text.bytes().all(|it| it.is_ascii_graphic())) {
            return Err(
                "a key or the region of an archive has a blank, a line break, or a character outside ASCII".to_owned()
            );
        }
        let login = match keys.map(|keys| keys.map(|key| key.map(Secret::new))) {
            None => Login::Instance,
            Some([Some(id), Some(secret), token]) => Login::Keys { id, secret, token },
            Some(_) => {
                return Err("an archive in S3 needs both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or other credentials; see leat manual backup".to_owned());
            }
        };
        Ok(Location::Bucket(Bucket { name: name.to_owned(), prefix: prefix.to_owned(), endpoint, region, login }))
    }

    fn directory(&self, path: &str) -> Result<Location, String> {
        let of_s3 = [&self.endpoint, &self.region, &self.access_key_id, &self.secret_access_key];
        match path {
            "" => Err("an archive needs a url".to_owned()),
            _ if self.uses_instance || of_s3.iter().any(|it| it.is_some()) => {
                Err("an archive with an endpoint, a region or credentials needs a url that begins with s3://"
                    .to_owned())
            }
            _ => Ok(Location::Directory(path.into())),
        }
    }

    fn options(&self, interval: Duration) -> Result<Options, String> {
        let (interval, retention) = (self.interval.unwrap_or(interval), self.retention.unwrap_or(RETENTION));
        if interval < INTERVAL_MIN || retention < interval || retention > DURATION_MAX {
            return Err(
                "an archive needs an interval of at least 100ms, and a retention between that interval and 100 years"
                    .to_owned(),
            );
        }
        Ok(Options { location: self.location()?, interval, retention })
    }
}

fn is_endpoint(url: &str) -> bool {
    let Ok(uri) = url.parse::<hyper::Uri>() else { return false };
    let has_port_or_none = |address: &str| address.ends_with(']') || !address.contains(':') || uri.port().is_some();
    matches!(uri.scheme_str(), Some("http" | "https"))
        && uri
            .authority()
            .is_some_and(|it| !it.as_str().contains('@') && !it.host().is_empty() && has_port_or_none(it.as_str()))
        && uri.query().is_none()
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => write!(f, "{}", path.display()),
            Self::Bucket(Bucket { name, prefix, .. }) => write!(f, "s3://{name}/{prefix}"),
        }
    }
}

/// Reads the block.
pub(super) fn read(item: &Item<'_>, map: &Map, reader: &mut KeyReader, interval: Duration) -> Option<Options> {
    let given: Given = reader.valid_block(map, KEYS)?;
    given.options(interval).inspect_err(|error| reader.error(item.at, error)).ok()
}

pub(super) const KEYS: &[Key<Given>] = &[
    Key::<Given>::any_text(
        &["url"],
        "\"s3://bucket/leat\"",
        "A directory that exists, or a bucket with a prefix",
        |given, text| text.clone_into(&mut given.url),
    )
    .live(),
    Key::<Given>::duration(
        &["interval"],
        "\"1m\"",
        "How often it is written; 5 seconds for tiering if absent",
        |given, time| given.interval = Some(time),
    )
    .live(),
    Key::<Given>::duration(&["retention"], "\"168h\"", "How long what is outdated stays", |given, time| {
        given.retention = Some(time)
    })
    .live(),
    Key::<Given>::any_text(
        &["endpoint"],
        "\"https://s3.example.org\"",
        "Server of the bucket; that of AWS if absent",
        |given, text| given.endpoint = non_empty(text),
    )
    .live()
    .example(),
    Key::<Given>::any_text(&["region"], "us-east-1", "Region of the bucket", |given, text| {
        given.region = non_empty(text)
    })
    .live(),
    Key::<Given>::any_text(&["access_key_id"], "id", "AWS_ACCESS_KEY_ID if absent", |given, text| {
        given.access_key_id = non_empty(text)
    })
    .live()
    .example(),
    Key::<Given>::any_text(&["secret_access_key"], "secret", "AWS_SECRET_ACCESS_KEY if absent", |given, text| {
        given.secret_access_key = non_empty(text)
    })
    .live()
    .example(),
    Key::<Given>::boolean(
        &["instance_credentials"],
        "false",
        "Without keys, ask the instance, task or pod for credentials",
        |given, on| given.uses_instance = on,
    )
    .live(),
];
