//! Connections and their traffic, summed up by account and by kind.

use std::iter::Sum;
use std::ops::AddAssign;

use serde::Serialize;

/// Who is at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ConnKind {
    Client,
    Route,
    Gateway,
    Leafnode,
}

/// Messages and their payload bytes, headers included, that the server has received and written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Flow {
    pub(crate) in_msgs: u64,
    pub(crate) out_msgs: u64,
    pub(crate) in_bytes: u64,
    pub(crate) out_bytes: u64,
}

/// A count for each kind of connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct PerKind {
    clients: u64,
    pub(crate) routes: u64,
    gateways: u64,
    pub(crate) leafs: u64,
}

/// What connections that have been closed leave behind for the whole server.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Closed {
    /// Traffic of those to other servers.
    pub(crate) of_links: Flow,
    pub(crate) slow: PerKind,
    /// Writes that have passed their deadline and got another one, also of open connections.
    pub(crate) retried: PerKind,
    pub(crate) stale: PerKind,
}

/// The clients and leafnodes of an account, and its traffic.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AccountSnapshot {
    pub(crate) clients: u64,
    pub(crate) leafnodes: u64,
    pub(crate) subscriptions: u64,
    /// Those that have been closed since start.
    pub(crate) closed: u64,
    pub(crate) slow_consumers: u64,
    /// Over connections of all kinds, since start.
    pub(crate) flow: Flow,
    /// The parts of that with other servers.
    pub(crate) of_leafnodes: Flow,
    pub(crate) of_routes: Flow,
    pub(crate) of_gateways: Flow,
}

impl ConnKind {
    /// Whether such a connection belongs to one account.
    pub(crate) fn has_account(self) -> bool {
        matches!(self, Self::Client | Self::Leafnode)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Client => "Client",
            Self::Route => "Router",
            Self::Gateway => "Gateway",
            Self::Leafnode => "Leafnode",
        }
    }
}

impl Flow {
    pub(crate) fn without(self, part: Self) -> Self {
        self.combine(part, u64::saturating_sub)
    }

    fn combine(self, other: Self, by: fn(u64, u64) -> u64) -> Self {
        Self {
            in_msgs: by(self.in_msgs, other.in_msgs),
            out_msgs: by(self.out_msgs, other.out_msgs),
            in_bytes: by(self.in_bytes, other.in_bytes),
            out_bytes: by(self.out_bytes, other.out_bytes),
        }
    }
}

impl AddAssign for Flow {
    fn add_assign(&mut self, other: Self) {
        *self = self.combine(other, u64::wrapping_add);
    }
}

impl Sum for Flow {
    fn sum<I: Iterator<Item = Self>>(flows: I) -> Self {
        flows.fold(Self::default(), |sum, flow| sum.combine(flow, u64::wrapping_add))
    }
}

impl PerKind {
    pub(crate) fn count(&mut self, kind: ConnKind) {
        *match kind {
            ConnKind::Client => &mut self.clients,
            ConnKind::Route => &mut self.routes,
            ConnKind::Gateway => &mut self.gateways,
            ConnKind::Leafnode => &mut self.leafs,
        } += 1;
    }

    /// Each count with the name that metrics give its kind.
    pub(crate) fn by_name(self) -> [(&'static str, u64); 4] {
        [("client", self.clients), ("route", self.routes), ("gateway", self.gateways), ("leafnode", self.leafs)]
    }
}

impl Sum for PerKind {
    fn sum<I: Iterator<Item = Self>>(counts: I) -> Self {
        counts.fold(Self::default(), |sum, more| Self {
            clients: sum.clients + more.clients,
            routes: sum.routes + more.routes,
            gateways: sum.gateways + more.gateways,
            leafs: sum.leafs + more.leafs,
        })
    }
}

impl AccountSnapshot {
    /// Those that are open.
    pub(crate) fn connections(&self) -> u64 {
        self.clients + self.leafnodes
    }

    pub(crate) fn add_flow(&mut self, kind: ConnKind, flow: Flow) {
        self.flow += flow;
        match kind {
            ConnKind::Client => {}
            ConnKind::Route => self.of_routes += flow,
            ConnKind::Gateway => self.of_gateways += flow,
            ConnKind::Leafnode => self.of_leafnodes += flow,
        }
    }
}

impl AddAssign for AccountSnapshot {
    fn add_assign(&mut self, other: Self) {
        self.clients += other.clients;
        self.leafnodes += other.leafnodes;
        self.subscriptions += other.subscriptions;
        self.closed += other.closed;
        self.slow_consumers += other.slow_consumers;
        self.flow += other.flow;
        self.of_leafnodes += other.of_leafnodes;
        self.of_routes += other.of_routes;
        self.of_gateways += other.of_gateways;
    }
}
