//! Stores on real files: processes that are killed, files that are damaged, and disks that fail or are full; services
//! that keep such stores, and the tool that looks into them.

#![allow(clippy::unwrap_used, reason = "whatever goes wrong here fails the test")]

mod added_cores;
mod compression;
mod content;
mod damage;
mod data_dirs;
mod encryption;
mod faults;
mod full;
mod grown;
mod jetstream;
mod jetstream_features;
mod journal;
mod kill;
mod life;
mod moved;
mod nats_server;
mod released;
mod services;
mod store_tool;
mod writer;
