//! What an account takes of this server, counted by all shards.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The same one in each access table. Whoever has it [holds](crate::auth::AccountHold) the account there.
#[derive(Debug, Default)]
pub(crate) struct AccountLoad {
    /// The sum of its [`MemoryCharge`]s.
    memory_bytes: AtomicU64,
    /// The number of its [`OversizedOnPeer`]s.
    full_peers: AtomicU64,
    /// How long its clients have waited for rate limits.
    pub(crate) rate_wait_ns: AtomicU64,
    pub(crate) dropped_republishes: AtomicU64,
    /// By the backlogs of its streams, and in handovers.
    pub(crate) dropped_messages: AtomicU64,
    pub(crate) mqtt: MqttLoad,
}

/// All but the last are sums of [`GaugeShare`]s.
#[derive(Debug, Default)]
pub(crate) struct MqttLoad {
    pub(crate) clients: AtomicU64,
    /// Shards whose clients wait for the stream `$MQTT`, or go without since it cannot be created.
    pub(crate) unserved_shards: AtomicU64,
    /// Of that stream, if this server leads it.
    pub(crate) sessions: AtomicU64,
    pub(crate) queued_messages: AtomicU64,
    /// For each session whose queue was full.
    pub(crate) missed_messages: AtomicU64,
}

/// What one owner adds to a gauge of an account, until this is dropped.
#[derive(Debug)]
pub(crate) struct GaugeShare {
    load: Arc<AccountLoad>,
    gauge: fn(&AccountLoad) -> &AtomicU64,
    value: usize,
}

impl GaugeShare {
    pub(crate) fn new(load: &Arc<AccountLoad>, gauge: fn(&AccountLoad) -> &AtomicU64) -> Self {
        Self { load: Arc::clone(load), gauge, value: 0 }
    }

    pub(crate) fn set(&mut self, value: usize) {
        if value != self.value {
            (self.gauge)(&self.load).fetch_add((value as u64).wrapping_sub(self.value as u64), Relaxed);
            self.value = value;
        }
    }
}

impl Drop for GaugeShare {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl AccountLoad {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes.load(Relaxed) as usize
    }

    #[inline]
    pub(crate) fn is_oversized_on_peer(&self) -> bool {
        self.full_peers.load(Relaxed) > 0
    }
}

/// Until this is dropped, an account has used up the memory of another server of its JetStream cluster.
#[derive(Debug)]
pub(crate) struct OversizedOnPeer(Arc<AccountLoad>);

impl OversizedOnPeer {
    pub(crate) fn new(load: &Arc<AccountLoad>) -> Self {
        load.full_peers.fetch_add(1, Relaxed);
        Self(Arc::clone(load))
    }
}

impl Drop for OversizedOnPeer {
    fn drop(&mut self) {
        self.0.full_peers.fetch_sub(1, Relaxed);
    }
}

/// An estimate of memory that counts for an account until this is dropped.
#[derive(Debug, Default)]
pub(crate) struct MemoryCharge {
    load: Option<Arc<AccountLoad>>,
    bytes: usize,
}

impl MemoryCharge {
    #[inline]
    pub(crate) fn load(&self) -> Option<&AccountLoad> {
        self.load.as_deref()
    }

    /// Charges so many bytes in all. The account is asked for until there is one.
    pub(crate) fn set<'a>(&mut self, bytes: usize, account: impl FnOnce() -> Option<&'a Arc<AccountLoad>>) {
        if bytes == self.bytes {
            return;
        }
        self.load = self.load.take().or_else(|| account().cloned());
        if let Some(load) = &self.load {
            load.memory_bytes.fetch_add((bytes as u64).wrapping_sub(self.bytes as u64), Relaxed);
            self.bytes = bytes;
        }
    }

    /// The same for an amount that changes often, since all shards write to the account's counter.
    pub(crate) fn set_in_steps<'a>(&mut self, bytes: usize, account: impl FnOnce() -> Option<&'a Arc<AccountLoad>>) {
        const STEP_BYTES: usize = 64 << 10;
        self.set(bytes / STEP_BYTES * STEP_BYTES, account);
        // Even a charge of nothing would hold the account.
        self.load.take_if(|_| self.bytes == 0);
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.set(0, || None);
    }
}
