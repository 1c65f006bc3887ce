//! Bounds the unauthenticated connections of a listener without letting them keep others out.
//!
//! A new connection is always admitted. At the limit it evicts one of the source address that has the most, so a host
//! that opens many only displaces its own. Among those the choice is random: evicting the oldest would, under a steady
//! overload, end every handshake just before it completes.

use std::collections::HashMap;
use std::future::poll_fn;
use std::net::{IpAddr, Ipv6Addr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use indexmap::IndexMap;
use tokio::sync::oneshot;

/// Least time between two warnings of one listener.
const WARNING_GAP: Duration = Duration::from_secs(10);

/// The limit of one listener.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionLimit {
    /// What the log calls its connections.
    kind: &'static str,
    connections_max: usize,
    table: Arc<Mutex<Table>>,
}

/// Counts a connection until it is dropped or evicted.
#[derive(Debug)]
pub(crate) struct Permit {
    table: Arc<Mutex<Table>>,
    source: IpAddr,
    id: u64,
    eviction: oneshot::Receiver<()>,
}

#[derive(Debug, Default)]
struct Table {
    /// Permits by source and id; no source is empty. Dropping the sender evicts.
    sources: HashMap<IpAddr, IndexMap<u64, oneshot::Sender<()>>>,
    count: usize,
    last_id: u64,
    warned_at: Option<Instant>,
}

impl ConnectionLimit {
    pub(crate) fn new(kind: &'static str, connections_max: usize) -> Self {
        Self { kind, connections_max, table: Arc::default() }
    }

    /// Admits a connection from `peer`, if need be in place of another one.
    pub(crate) async fn admit(&self, peer: IpAddr) -> Permit {
        // Evicted connections close and handshakes advance first, so a burst waits in the backlog while the thread is busy.
        tokio::task::yield_now().await;
        let mut table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        if table.count >= self.connections_max
            && let Some((source, id)) = table.victim()
        {
            table.remove(source, id);
            if table.warned_at.is_none_or(|at| at.elapsed() >= WARNING_GAP) {
                table.warned_at = Some(Instant::now());
                let Self { kind, connections_max, .. } = self;
                tracing::warn!(
                    "More than {connections_max} {kind} connections are pending: closing some of {source}; \
                     check what connects from there"
                );
            }
        }
        table.count += 1;
        table.last_id += 1;
        let (source, id, (sender, eviction)) = (source_of(peer), table.last_id, oneshot::channel());
        table.sources.entry(source).or_default().insert(id, sender);
        Permit { table: self.table.clone(), source, id, eviction }
    }
}

impl Permit {
    /// Runs a handshake, which owns its socket. On eviction it is dropped, and the result is `None`.
    pub(crate) async fn run<T>(mut self, handshake: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = poll_fn(|cx| self.poll_evicted(cx)) => None,
            outcome = handshake => Some(outcome),
        }
    }

    /// Ready once the connection has to be closed.
    pub(crate) fn poll_evicted(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.eviction.is_terminated() { Poll::Ready(()) } else { Pin::new(&mut self.eviction).poll(cx).map(drop) }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.table.lock().unwrap_or_else(PoisonError::into_inner).remove(self.source, self.id);
    }
}

impl Table {
    fn victim(&self) -> Option<(IpAddr, u64)> {
        let (source, permits) = self.sources.iter().max_by_key(|(_, permits)| (permits.len(), fastrand::u32(..)))?;
        Some((*source, *permits.get_index(fastrand::usize(..permits.len()))?.0))
    }

    fn remove(&mut self, source: IpAddr, id: u64) {
        let Some(permits) = self.sources.get_mut(&source) else { return };
        self.count -= usize::from(permits.swap_remove(&id).is_some());
        if permits.is_empty() {
            self.sources.remove(&source);
        }
    }
}

/// An IPv6 host can choose any address of its /64.
fn source_of(peer: IpAddr) -> IpAddr {
    match peer.to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 64)).into(),
        ip => ip,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_host_with_many_connections_evicts_only_its_own() {
        let limit = ConnectionLimit::new("test", 4);
        let modest = limit.admit([192, 0, 2, 1].into()).await;
        let mut many = Vec::new();
        for host in 0..100 {
            many.push(limit.admit([0x2001, 0xdb8, 0, 0, 0, 0, 0, host].into()).await);
        }
        let mut left = 0;
        for permit in many {
            left += permit.run(async { 1 }).await.unwrap_or(0);
        }
        assert_eq!((modest.run(async {}).await, left), (Some(()), 3));
        let table = limit.table.lock().unwrap();
        assert_eq!((table.count, table.sources.len()), (0, 0));
    }
}
