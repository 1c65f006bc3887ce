//! Text to typed configuration.
//!
//! Owns the options of a server, their defaults, their units and the rules that relate them. Options are plain values
//! that the other parts read; nothing here opens a socket or a log.
//!
//! A configuration file goes through three layers: [`grammar`] makes a tree of values of its text, tables of keys
//! (`keys`) turn the tree into [`Options`], and [`load`](load()) ties them together and checks what keys mean for
//! each other. When the file is read again, [`diff`] tells by the same tables what has changed and whether that can be
//! applied. Each block of the file has a module with its types and its table.

pub(crate) mod access;
pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod compression;
pub(crate) mod gateway;
pub(crate) mod grammar;
pub(crate) mod jetstream;
pub(crate) mod keys;
pub(crate) mod leafnodes;
pub(crate) mod links;
pub(crate) mod listeners;
mod load;
mod machine;
pub(crate) mod options;
pub(crate) mod queues;
pub(crate) mod rates;
mod reload;
mod sample;
mod server;
pub(crate) mod streaming;
#[cfg(test)]
mod tests;
pub(crate) mod values;

pub(crate) use access::accounts::DEFAULT_ACCOUNT;
pub use keys::Diagnostic;
pub use listeners::address::{ListenAddress, host_and_port};
pub use load::{ConfigError, Loaded, load, load_with_streaming};
pub use options::{IoMethod, Options, PortSpec, Secret, SecretOrigin};
pub(crate) use reload::diff;
pub(crate) use sample::sample;
pub use server::logging::LogFormat;
