//! The client protocol and what happens between publishers and subscribers, seen through raw connections.

mod conformance;
mod delivery;
mod hostile;
mod limits;
mod one_server;
mod transcripts;
