//! The client of the commands that work on running servers: logins, requests with retries, and reading a stream.

pub(super) mod api;
pub(super) mod client;
pub(super) mod error;
pub(super) mod login;
pub(super) mod reader;
