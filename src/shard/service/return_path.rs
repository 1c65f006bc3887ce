//! Where the replies to a request end that has come through service imports.
//!
//! Only the requester's shard knows what its `_R_.` subject stands for. A service that replies later, from another
//! shard, keeps a copy so that it can tell whether a reply would still arrive.

use serde::{Deserialize, Serialize};

use crate::auth::{AccessTable, AccountNo};

/// The way back to a requester in another account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReturnPath {
    /// The requester's account.
    pub(crate) account: AccountNo,
    /// The reply subject there.
    pub(crate) inbox: Box<[u8]>,
    /// The path closes after so long without a reply.
    pub(crate) timeout_ns: u64,
    /// The path closes after one reply; heartbeats do not count.
    pub(crate) is_single: bool,
    pub(crate) imports: Vec<UsedImport>,
}

/// A service import that a request has passed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UsedImport {
    pub(crate) importer: AccountNo,
    pub(crate) exporter: AccountNo,
    /// The subject of the export.
    pub(crate) exported: String,
}

impl ReturnPath {
    /// Whether a configuration still has all its imports.
    pub(crate) fn is_allowed_by(&self, access: &AccessTable) -> bool {
        self.imports.iter().all(|used| access.has_service_import(used.importer, used.exporter, &used.exported))
    }
}
