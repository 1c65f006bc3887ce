//! What a consumer writes into the log.

pub(crate) mod changes;
pub(crate) mod persist;
pub(super) mod waits;
