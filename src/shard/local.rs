//! The connections and subscribers of one shard.

use std::rc::Rc;
use std::sync::Arc;

use foldhash::fast::RandomState;

use super::connection::blocks::BlockPool;
use super::connection::buffers::Buffers;
use super::connection::client_pauses::ClientPauses;
use super::connection::conn::{Conn, Sub};
use super::connection::pacing::pace_bytes;
use super::connection::timers::Timers;
use super::links::batch::Origin;
use super::memory::Meter;
use super::mqtt::Mqtt;
use super::neighbours::handover::ClusterNotice;
use super::routing::latency::Latencies;
use super::routing::traced::Tracer;
use super::service::intake::Intake;
use super::service::signals::Signals;
use super::slots::{ConnSlot, Slots, SubSlot};
use super::snapshot::Counters;
use super::{Config, ServerState, neighbours, routing, system};
use crate::auth::Looks;
use crate::wire::errors::CloseReason;

/// Pacing and stall gates begin here while connections are short of memory.
pub(super) const TIGHT_PACE_BYTES: usize = 64 << 10;
const TIGHT_GATE_BYTES: usize = 1 << 20;

/// Everybody on this shard to whom a message can be delivered: connections, the service, the system account.
///
/// It has no index and no ring, and closes no connection. What needs those is left in [`Agenda`].
#[derive(Debug)]
pub(crate) struct Local {
    pub(super) config: Rc<Config>,
    pub(super) shared: Arc<ServerState>,
    /// What clients are told of other servers.
    pub(super) cluster: Arc<ClusterNotice>,
    pub(super) client_pauses: ClientPauses,
    pub(super) conns: Slots<ConnSlot, Conn>,
    pub(super) subs: Slots<SubSlot, Sub>,
    pub(super) buffers: Buffers,
    pub(super) due: Agenda,
    pub(super) thresholds: Thresholds,
    pub(super) counters: Counters,
    pub(super) meter: Meter,
    /// Rules that were looked at for verdicts about subjects.
    pub(super) looks: Looks,
    /// Messages and relays for the service, if there is one.
    pub(super) intake: Intake,
    /// The way to the thread of the system account, once that runs.
    pub(super) system: Option<system::Attached>,
    pub(super) scratch: Vec<u8>,
    pub(super) hasher: RandomState,
    pub(super) tracer: Tracer,
    pub(super) latencies: Latencies,
    pub(super) mqtt: Mqtt,
    /// Time of this turn.
    pub(super) now: u64,
}

/// Work that is put off: until a message is routed, to the end of the turn, or to a later one.
#[derive(Debug, Default)]
pub(super) struct Agenda {
    /// Connections that may have something to read or room to write.
    pub(super) ready: Vec<ConnSlot>,
    /// Connections with output to write at the end of the turn.
    pub(super) dirty: Vec<ConnSlot>,
    /// Connections with so much output that it is written before the turn ends.
    pub(super) large: Vec<ConnSlot>,
    /// Connections to be closed.
    pub(super) cut_off: Vec<(ConnSlot, CloseReason)>,
    /// Subscriptions that have reached their limit.
    pub(super) finished: Vec<SubSlot>,
    /// Publishers that hit a stall gate, milliseconds to wait.
    pub(super) stalls: Vec<(Origin, u8)>,
    /// Connections of this shard to be read more slowly.
    pub(super) stalled: Vec<ConnSlot>,
    pub(super) signals: Signals,
    pub(super) timers: Timers,
}

/// What follows from the length of a connection's queue.
#[derive(Debug, Default)]
pub(super) struct Thresholds {
    /// `max_pending`.
    pub(super) pending_max: usize,
    /// Connections fall behind above this; never more than `gate_bytes`.
    pub(super) pace_bytes: usize,
    /// Stall gates rise above this.
    pub(super) gate_bytes: usize,
    /// A connection is written to whenever its queue passes a multiple of two to the power of this.
    pub(super) flush_shift: u32,
    /// The same for a connection to another server.
    pub(super) neighbour_flush_shift: u32,
    pub(super) drops_at_gate: bool,
}

impl Local {
    pub(super) fn new(config: Rc<Config>, shared: Arc<ServerState>) -> Self {
        Self {
            conns: Slots::default(),
            subs: Slots::default(),
            buffers: Buffers::new(BlockPool::new(&config)),
            due: Agenda::default(),
            thresholds: Thresholds::new(&config),
            counters: Counters::default(),
            meter: Meter::default(),
            looks: 0,
            intake: Intake::default(),
            system: None,
            scratch: Vec::new(),
            hasher: RandomState::default(),
            tracer: Tracer::new(),
            latencies: Latencies::default(),
            mqtt: Mqtt::default(),
            now: 0,
            cluster: Arc::default(),
            client_pauses: ClientPauses::default(),
            config,
            shared,
        }
    }

    /// Whether `slot` still has the connection with this id.
    #[inline]
    pub(super) fn has(&self, slot: ConnSlot, cid: u64) -> bool {
        self.conns.get(slot).is_some_and(|conn| conn.cid == cid)
    }

    #[inline]
    pub(super) fn make_ready(&mut self, slot: ConnSlot) {
        if let Some(conn) = self.conns.get_mut(slot)
            && !conn.ready
        {
            conn.ready = true;
            self.due.ready.push(slot);
        }
    }
}

impl Agenda {
    /// Has a connection written to at the end of the turn.
    #[inline(always)]
    pub(super) fn write(&mut self, slot: ConnSlot, conn: &mut Conn) {
        if !conn.dirty {
            conn.dirty = true;
            self.dirty.push(slot);
        }
    }
}

impl Thresholds {
    fn new(config: &Config) -> Self {
        let shift = |bytes: usize| bytes.min(config.max_pending).max(1).ilog2();
        let mut thresholds = Self {
            pending_max: config.max_pending,
            flush_shift: shift(routing::deliver::FLUSH_BYTES),
            neighbour_flush_shift: shift(neighbours::delivery::FLUSH_BYTES),
            drops_at_gate: config.no_fast_producer_stall,
            ..Self::default()
        };
        thresholds.set_tight(false, config.max_pending);
        thresholds
    }

    /// Up to here a queue has no effect on the sender. Only the service is paced.
    #[inline]
    pub(super) fn unhindered_bytes(&self, sender: Origin) -> usize {
        if sender.purpose().is_some() { self.pace_bytes } else { self.gate_bytes }
    }

    /// Connections are short of memory, or not.
    pub(super) fn set_tight(&mut self, is_tight: bool, max_pending: usize) {
        let (pace, gate) = (pace_bytes(max_pending), max_pending / 4 * 3);
        self.pace_bytes = if is_tight { pace.min(TIGHT_PACE_BYTES) } else { pace };
        self.gate_bytes = if is_tight && !self.drops_at_gate { gate.min(TIGHT_GATE_BYTES) } else { gate };
        debug_assert!(self.pace_bytes <= self.gate_bytes, "only a connection that is behind has its gate looked at");
    }
}
