//! MQTT, mostly with hand-made packets; `libraries` has the clients that people use.

mod access;
mod backups;
mod device;
mod failover;
mod libraries;
mod load;
mod messages;
mod moving;
mod neighbours;
mod sessions;

use crate::support::Server;
use crate::support::config::Config;

/// A server of two shards with JetStream, more keys of the block `mqtt`, and more of the file.
fn start_with(keys: &str, more: &str) -> (Config, Server) {
    let config = Config::new(&text_of(keys, more));
    let server = config.server().shards(2).monitor().start();
    (config, server)
}

fn text_of(keys: &str, more: &str) -> String {
    format!("jetstream {{ store_dir: store }}\nmqtt {{ listen: \"127.0.0.1:-1\"\n{keys} }}\n{more}")
}

fn start() -> (Config, Server) {
    start_with("", "")
}
