//! The protocols and formats of connections: bytes to values and values to bytes.
//!
//! Nothing here touches a socket. In the NATS client protocol, [`parser`] turns a buffer into commands that borrow from
//! it, [`message`] is a message on its way to subscribers and [`burst`] many of them, [`info`] and [`connect`] are the
//! two JSON documents, [`headers`] finds fields in a block of headers, [`errors`] has the texts that clients compare.
//! [`client`] is the other side of that protocol. Devices speak [`mqtt`].
//!
//! [`cluster`] is the protocol between servers. Both may travel inside [`tls`] and [`websocket`] frames; [`s2`]
//! compresses links between servers, and snapshots. Replication links carry [`frames`]. [`jwt`] reads the signed tokens
//! of operators, accounts and users.

pub(crate) mod burst;
pub mod client;
pub(crate) mod cluster;
pub(crate) mod connect;
pub(crate) mod dead_letters;
pub(crate) mod errors;
pub(crate) mod frames;
pub(crate) mod headers;
pub mod info;
mod json;
pub(crate) mod jwt;
pub(crate) mod message;
pub(crate) mod moves;
pub mod mqtt;
pub mod parser;
pub(crate) mod s2;
pub(crate) mod tls;
pub mod websocket;
