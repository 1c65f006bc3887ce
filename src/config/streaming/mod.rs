//! The `streaming` block, and files of NATS Streaming, in which its keys stand at the top level.

mod channel_limits;
pub(super) mod cluster;
pub(super) mod file;
pub(super) mod limits;
mod options;
pub(crate) mod outer;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::time::Duration;

#[cfg(test)]
pub(crate) use channel_limits::Overrides;
pub(crate) use channel_limits::{ChannelLimits, ChannelOverride, StoreLimits};
pub(crate) use options::{Cipher, Clustering, NODES_MAX, Options, StoreType, is_node_id};

use crate::config::grammar::{Map, Value};
use crate::config::keys::{Item, Key, KeyChange, KeyReader, compare, items, rows, switch};
use crate::config::keys::{flag, read};
use crate::config::reload::LogValue;
use crate::config::values::{duration, non_empty};
use crate::config::{Options as AllOptions, Secret};

/// The names of the block.
pub(super) const BLOCK: &[&str] = &["streaming", "stan"];

/// Sets a text.
macro_rules! text {
    ($names:expr, $default:expr, $help:expr, $field:ident, $read:expr) => {
        Key::<Options>::text($names, $default, $help, |options, text| {
            options.$field = $read(text)?;
            Ok(())
        })
        .compared(compare!($field))
    };
}

/// Sets a text of the connection to another server. A reload compares them all with `nats_server`.
macro_rules! outer {
    ($names:expr, $help:expr, $field:ident, $read:expr) => {
        Key::<Options>::text($names, "\"\"", $help, |options, text| {
            options.outer.$field = $read(text)?;
            Ok(())
        })
    };
}

/// Sets a duration.
macro_rules! time {
    ($names:expr, $default:expr, $help:expr, $field:ident) => {
        Key::<Options>::other($names, "duration", $default, $help, |options, item, _| {
            options.$field = time(item)?;
            Ok(())
        })
        .flag_set_by(|options, text| {
            options.$field = duration::parse(text)?;
            Ok(())
        })
        .compared(compare!($field))
    };
}

/// A key of what this server does not need or have: it is checked, and changes nothing.
macro_rules! idle {
    ($kind:ident, $names:expr, $default:expr, $help:expr, $reason:expr) => {
        Key::$kind($names, $default, $help, |_, _| Ok(())).without_effect_because($reason)
    };
}
use idle;

pub(super) const GENERAL: &[Key<Options>] = &[
    text!(
        &["cluster_id", "cid", "id"],
        "test-cluster",
        "Name of the service, at the end of its subjects",
        cluster_id,
        own
    )
    .flag(&["-cid"], "name"),
    text!(
        &["discover_prefix"],
        "_STAN.discover",
        "What the subject begins with on which clients look for the service",
        discover_prefix,
        own
    ),
    text!(
        &["store", "st", "store_type", "storetype"],
        "FILE",
        "Where channels are kept, MEMORY or FILE",
        store,
        StoreType::parse
    )
    .flag(&["-st"], "type"),
    text!(&["dir", "datastore"], "\"\"", "Directory of the store; leat-streaming if empty", dir, path).flag(&[], "dir"),
    switch!(&["stan_debug", "sd"], "false", "Write debug lines about the service", debug).switch(&["-SD"]),
    switch!(&["stan_trace", "sv"], "false", "Write the messages of the service", trace).switch(&["-SV"]),
    time!(
        &["hb_interval", "hbi", "server_to_client_hb_interval"],
        "\"30s\"",
        "Time between heartbeats to a client",
        hb_interval
    )
    .flag(&["-hbi"], "duration"),
    time!(
        &["hb_timeout", "hbt", "server_to_client_hb_timeout"],
        "\"10s\"",
        "How long a client may take to answer a heartbeat",
        hb_timeout
    )
    .flag(&["-hbt"], "duration"),
    Key::<Options>::integer(
        &["hb_fail_count", "hbf", "server_to_client_hb_fail_count"],
        "10",
        "Unanswered heartbeats in a row; with one more the client is given up",
        |options, number| {
            options.hb_fail_count = u32::try_from(number).map_err(|_| format!("{number} is out of range"))?;
            Ok(())
        },
    )
    .compared(compare!(hb_fail_count))
    .flag(&["-hbf"], "number"),
    switch!(
        &["replace_durable", "replace_durables", "replace_duplicate_durable", "replace_duplicate_durables"],
        "false",
        "Let a new subscriber take over a durable subscription that is in use",
        replace_durable
    )
    .switch(&[]),
    switch!(&["partitioning"], "false", "Serve the channels of store_limits only", partitioning),
    Key::<Options>::block(
        &["store_limits", "limits", "storelimits"],
        "Limits of channels",
        |options, _, map, reader| reader.keys(map, limits::KEYS, options),
        || rows(limits::KEYS),
    ),
    Key::<Options>::block(
        &["file_options", "file"],
        "The store in files",
        |options, _, map, reader| reader.keys(map, file::KEYS, options),
        || rows(file::KEYS),
    ),
    Key::<Options>::block(
        &["sql_options", "sql"],
        "The store in a database, which is not available",
        |_, _, map, reader| reader.keys(map, SQL, &mut ()),
        || rows(SQL),
    )
    .without_effect(),
    switch!(
        &["encrypt"],
        "false",
        "Encrypt what is on disk, with the key of the environment or encryption_key",
        encrypt
    )
    .switch(&[]),
    text!(&["encryption_cipher"], "AES", "The cipher, AES or CHACHA", encryption_cipher, Cipher::parse)
        .example()
        .flag(&[], "cipher"),
    Key::<Options>::any_text(
        &["encryption_key"],
        "secret",
        "What the key is made of; asks for encryption",
        |options, text| options.encryption_key = Some(Secret::new(text)),
    )
    .compared(compare!(encryption_key, |_| String::new()))
    .flag(&[], "key")
    .example(),
    Key::<Options>::block(
        &["cluster"],
        "Replication of the service among servers",
        |options, _, map, reader| reader.keys(map, cluster::KEYS, options.clustering.get_or_insert_default()),
        || rows(cluster::KEYS),
    )
    .compared(compare!(clustering, |options| format!("{:?}", options.clustering)))
    .switch_named(&["--clustered"])
    .flag_set_by(|options, text| flag::switch(&mut options.clustering, text)),
    outer!(
        &["nats_server", "ns", "nats_server_url"],
        "URLs, with commas between them, of the servers whose clients are served; this one then takes no clients",
        urls,
        outer::urls
    )
    .compared(compare!(outer, |_| String::new()))
    .flag(&["-ns"], "url"),
    text!(
        &["ft_group", "ft_group_name"],
        "\"\"",
        "Fault-tolerance group: servers that share the directory, of which one serves at a time",
        ft_group,
        some
    )
    .flag(&[], "name"),
    outer!(&["credentials"], "Credentials file for nats_server", credentials, path),
    outer!(&["username", "user"], "User name for nats_server", user, some),
    outer!(&["password", "pass"], "Password for nats_server", password, secret),
    outer!(&["token"], "Token for nats_server", token, secret),
    outer!(&["nkey_seed_file"], "File with the nkey for nats_server", nkey_seed_file, path),
    Key::<Options>::boolean(&["secure"], "false", "TLS for nats_server", |options, on| options.outer.secure = on)
        .switch(&[]),
    Key::<Options>::block(
        &["tls"],
        "TLS for nats_server",
        |options, _, map, reader| reader.keys(map, TLS, options),
        || rows(TLS),
    ),
    idle!(text, &["syslog_name"], "\"\"", "Name in the event log of Windows", "it is for Windows").flag(&[], "name"),
];

pub(super) const SQL: &[Key<()>] = &[
    idle!(text, &["driver"], "postgres", "Kind of database", NO_DATABASE).flag(&[], "name"),
    idle!(text, &["source"], "\"\"", "Address of the database", NO_DATABASE).flag(&[], "address"),
    Key::boolean(&["no_caching"], "false", "Write each acknowledgement at once", |(), _| ())
        .without_effect_because(NO_DATABASE)
        .switch(&[]),
    idle!(integer, &["max_open_conns", "max_conns"], "0", "Connections; 0 means unlimited", NO_DATABASE)
        .flag(&[], "number"),
    idle!(integer, &["bulk_insert_limit"], "0", "Messages of one statement; 0 means unlimited", NO_DATABASE)
        .flag(&[], "number"),
];

pub(super) const TLS: &[Key<Options>] = &[
    outer!(&["client_cert"], "Certificate file", cert_file, path).flag(&[], "file"),
    outer!(&["client_key"], "Key file", key_file, path).flag(&[], "file"),
    outer!(&["client_ca", "client_cacert"], "File with authorities", ca_file, path)
        .flag_named(&["--tls_client_cacert"], "file"),
    outer!(&["server_name", "server_hostname"], "Name in the server's certificate", server_name, some),
    Key::boolean(&["skip_verify", "insecure"], "false", "Take any certificate", |options, on| {
        options.outer.insecure = on
    }),
];

const NO_DATABASE: &str = "there is no store in a database";
const OWN_FILES: &str = "the log of this server cleans, checks and bounds its files by itself";

/// Applies a flag that stands for a key of the `cluster` block. Without such a block the value is only checked.
pub(super) fn set_of_cluster(
    options: &mut AllOptions,
    set: &mut dyn FnMut(&mut Clustering) -> Result<(), String>,
) -> Result<(), String> {
    set(options.streaming.get_or_insert_default().clustering.as_mut().unwrap_or(&mut Clustering::default()))
}

/// True if a key of the block is called so.
pub(super) fn is_key(name: &str) -> bool {
    GENERAL.iter().any(|key| key.is_called(name))
}

/// True if a file has the block, so that its other keys are not for the service.
pub(super) fn has_block(root: &Map) -> bool {
    items(root).any(|item| is_block(&item))
}

/// Reads a file that is for the service alone: the block if there is one, or else all keys.
pub(super) fn file(root: &Map, reader: &mut KeyReader, options: &mut Options) {
    if !has_block(root) {
        return reader.keys(root, GENERAL, options);
    }
    for item in items(root).filter(is_block) {
        match &item.node.value {
            Value::Map(map) => reader.keys(map, GENERAL, options),
            other => reader.error(item.at, format!("expected {} to be a map, got {}", item.key, other.kind())),
        }
    }
}

fn is_block(item: &Item<'_>) -> bool {
    BLOCK.iter().any(|name| name.eq_ignore_ascii_case(item.key))
}

/// Changed values, in the order of the tables.
pub(super) fn changes(old: &Options, new: &Options) -> impl Iterator<Item = KeyChange> {
    let keys = GENERAL.iter().chain(limits::KEYS).chain(file::KEYS);
    keys.filter_map(|key| key.change(old, new))
}

impl LogValue for Option<Cipher> {
    fn log_value(&self) -> String {
        format!("{self:?}")
    }
}

fn own(text: &str) -> Result<String, String> {
    Ok(text.to_owned())
}

/// The empty text means none.
fn some(text: &str) -> Result<Option<String>, String> {
    Ok(non_empty(text))
}

fn secret(text: &str) -> Result<Option<Secret>, String> {
    Ok(some(text)?.map(Secret::new))
}

/// The empty path means none.
fn path(text: &str) -> Result<Option<PathBuf>, String> {
    Ok(non_empty(text))
}

/// A duration with its unit, not below zero.
fn time(item: &Item<'_>) -> Result<Duration, String> {
    read::text(item.node).and_then(read::duration_text).map_err(|what| format!("field \"{}\": {what}", item.key))
}

/// A duration with its unit; nothing if it is below zero.
fn time_or_negative(item: &Item<'_>) -> Result<Option<Duration>, String> {
    let named = |what| format!("field \"{}\": {what}", item.key);
    signed(read::text(item.node).map_err(named)?, read::duration_text).map_err(named)
}

/// A duration that may have a minus; then nothing.
fn signed(text: &str, read: fn(&str) -> Result<Duration, String>) -> Result<Option<Duration>, String> {
    let magnitude = text.strip_prefix('-').unwrap_or(text);
    Ok(Some(read(magnitude)?).filter(|_| magnitude.len() == text.len()))
}
