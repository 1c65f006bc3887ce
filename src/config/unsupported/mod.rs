//! Blocks of features that are not there yet.
//!
//! They are checked like all others, so that a file that is wrong is refused by its author's test and not by a later
//! version; nothing of them is kept.

pub(super) mod leafnodes;
pub(super) mod mqtt;

use crate::config::grammar::Value;
use crate::config::keys::read;
use crate::config::keys::{Item, Key, KeyReader};
use crate::config::links::{retries_writes, urls};
use crate::config::listeners::tls::{self, TlsPeers};

/// Target of keys that are checked and not kept.
pub(super) struct Discarded;

type Names = &'static [&'static str];

const fn switch(names: Names, default: &'static str, help: &'static str) -> Key<Discarded> {
    Key::boolean(names, default, help, |_, _| ())
}

const fn number(names: Names, default: &'static str, help: &'static str) -> Key<Discarded> {
    Key::integer(names, default, help, |_, _| Ok(()))
}

const fn word(names: Names, default: &'static str, help: &'static str) -> Key<Discarded> {
    Key::text(names, default, help, |_, _| Ok(()))
}

const fn time(names: Names, default: &'static str, help: &'static str) -> Key<Discarded> {
    Key::duration(names, default, help, |_, _| ())
}

/// A name without blanks.
const fn name(names: Names, default: &'static str, help: &'static str) -> Key<Discarded> {
    Key::text(names, default, help, |_, text| {
        if text.contains(' ') { Err("name cannot contain spaces".to_owned()) } else { Ok(()) }
    })
}

const fn listen(default: &'static str) -> Key<Discarded> {
    Key::other(&["listen"], "port or \"host:port\"", default, "Address to listen on", |_, item, _| {
        read::address(item.node).map(drop)
    })
}

const fn host() -> Key<Discarded> {
    word(&["host", "net"], "\"0.0.0.0\"", "Host to listen on")
}

const fn port(default: &'static str) -> Key<Discarded> {
    Key::integer(&["port"], default, "Port to listen on, -1 for a random one", |_, number| read::port(number).map(drop))
}

/// TLS between servers.
const fn server_tls() -> Key<Discarded> {
    Key::block(
        &["tls"],
        "TLS, as the top level tls",
        |_, item, map, reader| drop(tls::options(item, map, TlsPeers::Servers, reader)),
        Vec::new,
    )
}

const fn write_timeout() -> Key<Discarded> {
    Key::text(
        &["write_timeout"],
        "default",
        "What follows a write that took too long: default, close or retry",
        |_, text| retries_writes(text).map(drop),
    )
}

const fn compression(default: &'static str) -> Key<Discarded> {
    Key::other(
        &["compression"],
        "string, boolean, or { mode, rtt_thresholds }",
        default,
        "Compression",
        |_, item, reader| compression_value(item, reader),
    )
}

const COMPRESSION: &[Key<Discarded>] = &[
    word(&["mode"], "s2_auto", "off, accept, s2_fast, s2_better, s2_best or s2_auto"),
    Key::other(
        &["rtt_thresholds", "thresholds", "rtts", "rtt"],
        "array of durations",
        "[ \"10ms\", \"50ms\", \"100ms\" ]",
        "Round-trip times at which s2_auto changes its level",
        |_, item, _| {
            let texts = read::array_of_texts(item.node)?;
            texts.iter().try_for_each(|text| read::duration_text(text).map(drop))
        },
    ),
];

pub(super) fn compression_value(item: &Item<'_>, reader: &mut KeyReader) -> Result<(), String> {
    match &item.node.value {
        Value::Text(_) | Value::Boolean(_) => Ok(()),
        Value::Map(map) => {
            reader.keys(map, COMPRESSION, &mut Discarded);
            Ok(())
        }
        other => Err(format!("field \"{}\" should be a boolean or a structure, got {}", item.key, other.kind())),
    }
}

/// A URL with an optional scheme. Addresses are resolved when they are used.
fn url(text: &str) -> Result<(), String> {
    // The URL itself may hold a password.
    const WRONG: &str = "error parsing url, expected scheme://host:port";
    let after_scheme = match text.split_once("://") {
        Some((scheme, rest)) if is_scheme(scheme) => rest,
        Some(_) => return Err(WRONG.to_owned()),
        None => text,
    };
    if after_scheme.is_empty() && text.contains("://") {
        return Err(WRONG.to_owned());
    }
    Ok(())
}

fn is_scheme(scheme: &str) -> bool {
    scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && scheme.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.'))
}

/// Reads an array of maps.
fn maps(item: &Item<'_>, keys: &[Key<Discarded>], what: &str, reader: &mut KeyReader) -> Result<(), String> {
    let Value::Array(nodes) = &item.node.value else {
        return Err(format!("Expected {} field to be an array, got {}", item.key, item.node.value.kind()));
    };
    for node in nodes {
        match &node.value {
            Value::Map(map) => reader.keys(map, keys, &mut Discarded),
            other => reader.error(&node.at, format!("Expected {what} entry to be a map, got {}", other.kind())),
        }
    }
    Ok(())
}

/// Credentials that other servers present: one user.
const fn server_authorization(
    read: fn(&mut Discarded, &Item<'_>, &super::grammar::Map, &mut KeyReader),
) -> Key<Discarded> {
    Key::block(&["authorization"], "Credentials of other servers: user, password, timeout", read, Vec::new)
}
