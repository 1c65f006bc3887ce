//! The files in which nats-server keeps a stream.

pub(crate) mod consumer;
pub(crate) mod index;
pub(crate) mod records;
pub(crate) mod sources;
