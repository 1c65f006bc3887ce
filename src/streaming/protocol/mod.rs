//! The protocol of NATS Streaming.

pub(crate) mod errors;
pub(crate) mod pb;
pub(crate) mod wire;
