//! The tests of the real executables. They are one crate, so that `support` is compiled once and all of them are taken
//! from one queue.

#[macro_use]
extern crate leat_test_attribute;

mod access;
mod backup;
mod clients;
mod cluster;
mod harness;
mod jetstream;
mod messaging;
mod mqtt;
mod operation;
mod storage;
mod streaming;
mod support;
mod transport;

fn main() -> std::process::ExitCode {
    // These tests spend most of their time waiting for servers.
    harness::run(3)
}
