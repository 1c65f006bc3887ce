//! The client of the commands that work on running servers: logins, requests with retries, and reading a stream.

pub(super) mod api;
pub(super) mod client;
pub(super) mod error;
pub(super) mod login;
pub(super) mod reader;
pub(super) mod restore;

use tokio::task::LocalSet;

/// Runs a command that has clients. The error is one line for standard error.
pub(super) fn block_on(command: impl Future<Output = error::Result<()>>) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|it| it.to_string())?;
    LocalSet::new().block_on(&runtime, command).map_err(|error| error.text)
}

/// A text from a message, without what a terminal would obey.
pub(super) fn printable(text: &str) -> String {
    text.escape_debug().to_string().replace("\\\"", "\"").replace("\\'", "'")
}
