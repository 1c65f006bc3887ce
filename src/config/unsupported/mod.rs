//! Blocks of features that are not there yet.
//!
//! They are checked like all others, so that a file that is wrong is refused by its author's test and not by a later
//! version; nothing of them is kept but what protects other listeners.

pub(super) mod mqtt;

use crate::config::keys::{Key, read};
use crate::config::listeners::tls::{self, TlsPeers};

/// Target of keys that are checked and not kept.
#[derive(Default)]
pub(super) struct Discarded {
    /// The exception: users that the block means to be known by certificates must not get in elsewhere without one.
    maps_certificates: bool,
}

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
        |block, item, map, reader| {
            block.maps_certificates = tls::options(item, map, TlsPeers::Servers, reader).verify_and_map;
        },
        Vec::new,
    )
}
