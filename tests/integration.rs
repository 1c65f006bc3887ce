//! The tests of the real executables. They are one crate, so that `support` is compiled once and all of them are taken
//! from one queue.

mod access;
mod clients;
mod cluster;
mod jetstream;
mod messaging;
mod operation;
mod storage;
mod streaming;
mod support;
mod transport;
