//! The keys `ocsp` and `ocsp_cache`, and `ocsp_peer` of a `tls` block. Each is a boolean or a map.

use std::path::PathBuf;
use std::time::Duration;

use crate::config::grammar::Value;
use crate::config::keys::{Item, Key, KeyReader, read};
use crate::wire::tls::ocsp::{CacheOptions, PeerOptions, StaplingMode, StaplingOptions};

pub(crate) const STAPLING: &[Key<StaplingOptions>] = &[
    Key::<StaplingOptions>::text(&["mode"], "auto", "auto, must, always or never", |options, text| {
        options.mode = match text.to_ascii_lowercase().as_str() {
            "auto" => StaplingMode::Auto,
            "must" => StaplingMode::Must,
            "always" => StaplingMode::Always,
            "never" => StaplingMode::Never,
            _ => return Err(format!("error parsing ocsp config: unsupported ocsp mode \"{}\"", text.escape_debug())),
        };
        Ok(())
    }),
    Key::<StaplingOptions>::other(
        &["url", "urls"],
        "string or array of strings",
        "\"http://ocsp.example.org\"",
        "Responders, instead of those that the certificate names",
        |options, item, _| {
            options.urls = read::texts(item.node)?;
            Ok(())
        },
    ),
];

pub(crate) const CACHE: &[Key<CacheOptions>] = &[
    Key::<CacheOptions>::text(&["type"], "local", "local or none", |options, text| {
        options.is_on = match text.to_ascii_lowercase().as_str() {
            "local" => true,
            "none" => false,
            _ => return Err(format!("error parsing OCSP peer cache config, unknown type [{}]", text.escape_debug())),
        };
        Ok(())
    }),
    Key::<CacheOptions>::path(&["local_store"], "\"_rc_\"", "Directory of the revocations", |options, path| {
        options.directory = path.unwrap_or_else(|| PathBuf::from(CacheOptions::DIRECTORY));
    }),
    Key::<CacheOptions>::boolean(&["preserve_revoked"], "true", "Keep revocations, which is always done", |_, _| ()),
    Key::<CacheOptions>::other(&["save_interval"], SECONDS, "300", "Revocations are written at once", |_, item, _| {
        time(item).map(drop)
    })
    .without_effect(),
];

/// `ocsp_peer` as the file has it.
#[derive(Default)]
pub(crate) struct PeerBlock {
    verify: bool,
    options: PeerOptions,
}

type PeerKey = Key<PeerBlock>;

pub(crate) const PEER: &[PeerKey] = &[
    PeerKey::boolean(&["verify"], "false", "Check; without it the other keys do nothing", |raw, on| raw.verify = on),
    PeerKey::other(&["ca_timeout"], SECONDS, "2", "How long a responder may take", |raw, item, _| {
        let time = time(item)?.filter(|time| !time.is_zero());
        raw.options.timeout = time.unwrap_or(raw.options.timeout);
        Ok(())
    }),
    PeerKey::other(&["allowed_clockskew"], SECONDS, "30", "How wrong its clock may be", |raw, item, _| {
        raw.options.clock_skew = time(item)?.unwrap_or(raw.options.clock_skew);
        Ok(())
    }),
    PeerKey::other(
        &["cache_ttl_when_next_update_unset"],
        SECONDS,
        "3600",
        "How long a response holds that does not say",
        |raw, item, _| {
            raw.options.default_lifetime = time(item)?.unwrap_or(raw.options.default_lifetime);
            Ok(())
        },
    ),
    PeerKey::boolean(&["warn_only"], "false", "Log, and refuse nobody", |raw, on| raw.options.warn_only = on),
    PeerKey::boolean(&["unknown_is_good"], "false", "Take what the responder does not know", |raw, on| {
        raw.options.unknown_is_good = on;
    }),
    PeerKey::boolean(
        &["allow_when_ca_unreachable"],
        "false",
        "Without an answer, take what is not known to be revoked",
        |raw, on| raw.options.allow_when_unreachable = on,
    ),
];

const SECONDS: &str = "seconds or duration";

/// Reads `ocsp`.
pub(crate) fn stapling(item: &Item<'_>, reader: &mut KeyReader) -> Result<StaplingOptions, String> {
    boolean_or_map(item, reader, STAPLING, |options, on| {
        options.mode = if on { StaplingMode::Auto } else { StaplingMode::Never };
    })
}

/// Reads `ocsp_cache`.
pub(crate) fn cache(item: &Item<'_>, reader: &mut KeyReader) -> Result<CacheOptions, String> {
    boolean_or_map(item, reader, CACHE, |options, on| options.is_on = on)
}

/// Reads `ocsp_peer`; `None` if that is off.
pub(crate) fn peer(item: &Item<'_>, reader: &mut KeyReader) -> Result<Option<PeerOptions>, String> {
    let raw = boolean_or_map(item, reader, PEER, |raw, on| raw.verify = on)?;
    Ok(raw.verify.then_some(raw.options))
}

fn boolean_or_map<T: Default>(
    item: &Item<'_>,
    reader: &mut KeyReader,
    keys: &[Key<T>],
    switch: fn(&mut T, bool),
) -> Result<T, String> {
    let mut target = T::default();
    match &item.node.value {
        Value::Boolean(on) => switch(&mut target, *on),
        Value::Map(map) => reader.keys(map, keys, &mut target),
        other => return Err(format!("expected {} to be a boolean or a map, got {}", item.key, other.kind())),
    }
    Ok(target)
}

/// A negative number stands for the default, as in the reference.
fn time(item: &Item<'_>) -> Result<Option<Duration>, String> {
    match &item.node.value {
        Value::Integer(..0) => Ok(None),
        Value::Float(seconds) if *seconds < 0.0 => Ok(None),
        Value::Text(text) if text.strip_prefix('-').is_some_and(|time| read::duration_text(time).is_ok()) => Ok(None),
        _ => read::seconds(item.node).map(Some).map_err(|what| format!("field \"{}\": {what}", item.key)),
    }
}
