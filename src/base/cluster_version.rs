//! The version of what the servers of a cluster send each other, and of what they store for that.
//!
//! Each server tells the others the latest version that it knows. A cluster's directory records the lowest of these, once all
//! members have told theirs, and never lowers it. Nothing of a version is sent or stored before that, so a server can go
//! back to an earlier binary until the last one is upgraded.

use std::fmt;

use serde::{Deserialize, Serialize};

/// See the module. The default is that of a server which tells none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ClusterVersion(u32);

impl ClusterVersion {
    /// That of Leat 0.1.0.
    pub(crate) const FIRST: Self = Self(1);
    /// Replicas compare their histories.
    pub(crate) const HISTORIES: Self = Self(2);
    /// The meta group keeps the definitions of consumers in memory.
    pub(crate) const DEFINITIONS: Self = Self(2);
    /// Servers pause their clients for a leader that hands over, and know the pull requests that wait there.
    pub(crate) const PAUSES: Self = Self(2);
    /// Leaders record when each wait for an acknowledgement begins.
    pub(crate) const WAITS: Self = Self(2);
    /// Servers behind leafnodes follow the meta group without a vote.
    pub(crate) const OBSERVERS: Self = Self(2);
    /// Updates to interest retention wait for a barrier at the leader of their stream.
    pub(crate) const UPDATE_BARRIERS: Self = Self(2);
    /// Servers describe their clients for the audits of others.
    pub(crate) const REQUESTERS: Self = Self(2);
    /// Leaders keep the order per key, and move dead letters.
    pub(crate) const QUEUES: Self = Self(2);
    /// Entries and transfers name objects of an archive.
    pub(crate) const TIERS: Self = Self(2);
    /// The meta leader confirms that a stream is on the server that backs it up.
    pub(crate) const ASSIGNMENT_CHECKS: Self = Self(2);
    pub(crate) const LATEST: Self = Self::DEFINITIONS;

    /// The one that this server tells the others.
    #[cfg(not(test))]
    pub(crate) fn own() -> Self {
        Self::LATEST
    }

    /// The one that the simulated server at work on this thread tells the others.
    #[cfg(test)]
    pub(crate) fn own() -> Self {
        OWN.get()
    }
}

#[cfg(test)]
thread_local! {
    pub(crate) static OWN: std::cell::Cell<ClusterVersion> = const { std::cell::Cell::new(ClusterVersion::LATEST) };
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}
