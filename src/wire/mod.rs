//! The NATS client protocol: bytes to values and values to bytes.
//!
//! Nothing here knows of sockets, connections or time. [`parser`] turns a buffer into commands that borrow
//! from it, [`message`] is a message on its way to subscribers, [`info`] and [`connect`] are the two JSON
//! documents, [`headers`] finds fields in a block of headers, [`errors`] has the texts that clients compare.

pub(crate) mod cluster;
pub(crate) mod connect;
pub(crate) mod errors;
pub(crate) mod headers;
pub mod info;
mod json;
pub(crate) mod message;
pub mod parser;
