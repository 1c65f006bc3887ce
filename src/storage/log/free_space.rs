//! The free space of a file system, as the logs on it share it.
//!
//! A log takes messages before it has files for them, and cannot refuse them afterwards. So it claims the space first:
//! else several logs would count on the same bytes, use up their reserves, and could not even record a delete.
//!
//! The logs also add up their files, which tells how large the volume is for them, and whether they exceed their quota.
//! And each tells its surplus, so that one shard can decide what has to fit into the log of another.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use super::ledger::footprint;
use super::traffic::VolumeTraffic;

/// A follower lets checkpoints grow by so many bytes beyond the room for that.
const OVERDRAFT_BYTES: usize = 64 << 10;

/// With so many free bytes the logs are not asked for their surplus.
const PLENTY_BYTES: u64 = 4 << 30;

/// A file system is nearly full with less than one part in so many of its volume free, or less than so many bytes.
const PARTS_OF_VOLUME: u64 = 16;
const SCARCE_BYTES: u64 = 32 << 20;

/// What the logs of one store know of their file system. Each looks at it about once per turn.
#[derive(Debug)]
pub struct FreeSpace {
    /// As the latest work on a file has found it, whichever log has asked for that.
    bytes: AtomicU64,
    /// The sum of the logs' claims.
    claimed: AtomicU64,
    /// Bytes of the files of all logs.
    used: AtomicU64,
    traffic: VolumeTraffic,
    surpluses: Mutex<Vec<Arc<Surplus>>>,
    /// The other file systems that have logs of the store.
    others: OnceLock<Vec<Weak<Self>>>,
}

/// Bytes of a log's own files beyond the room that it keeps for checkpoints; negative if it counts on free space for those.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Surplus(AtomicI64);

impl Default for FreeSpace {
    /// Unlimited, until a log tells better.
    fn default() -> Self {
        Self {
            bytes: AtomicU64::new(u64::MAX),
            claimed: AtomicU64::new(0),
            used: AtomicU64::new(0),
            traffic: VolumeTraffic::default(),
            surpluses: Mutex::default(),
            others: OnceLock::new(),
        }
    }
}

impl FreeSpace {
    /// Lets each of the file systems of a store know of the others.
    pub(crate) fn connect(all: &[Arc<Self>]) {
        for own in all {
            own.others.get_or_init(|| all.iter().filter(|it| !Arc::ptr_eq(it, own)).map(Arc::downgrade).collect());
        }
    }

    /// Bytes of the largest record that all logs of the store have room to grow by.
    #[must_use]
    pub(crate) fn shared_room_to_grow(&self) -> u64 {
        let space = self.least_space_to_grow().min(self.least_space_to_grow_elsewhere());
        // The record itself, and its part of two checkpoints.
        2 * space / footprint(2 * 3)
    }

    /// Whether a log on another file system has no room to grow.
    #[must_use]
    pub(crate) fn is_another_disk_full(&self) -> bool {
        self.least_space_to_grow_elsewhere() == 0
    }

    /// Bytes that the log with the least surplus has beyond the room for its checkpoints, up to [`PLENTY_BYTES`].
    fn least_space_to_grow(&self) -> u64 {
        let free = self.bytes.load(SeqCst);
        if free >= PLENTY_BYTES {
            return PLENTY_BYTES;
        }
        let surpluses = self.surpluses.lock().unwrap_or_else(PoisonError::into_inner);
        let least = surpluses.iter().map(|surplus| surplus.0.load(Relaxed)).min().unwrap_or(0);
        free.saturating_add_signed(least).min(PLENTY_BYTES)
    }

    /// The same on the other file systems.
    fn least_space_to_grow_elsewhere(&self) -> u64 {
        let others = self.others.get().into_iter().flatten().filter_map(Weak::upgrade);
        others.map(|other| other.least_space_to_grow()).fold(PLENTY_BYTES, u64::min)
    }

    pub(super) fn set(&self, bytes: u64) {
        self.bytes.store(bytes, SeqCst);
    }

    /// Replaces the bytes of a log's files, and returns those of all logs.
    pub(super) fn set_used(&self, before: u64, now: u64) -> u64 {
        match now.wrapping_sub(before) {
            0 => self.used.load(SeqCst),
            change => self.used.fetch_add(change, SeqCst).wrapping_add(change),
        }
    }

    /// Bytes that the files of all logs could have.
    pub(super) fn volume(&self) -> u64 {
        self.bytes.load(SeqCst).saturating_add(self.used.load(SeqCst))
    }

    /// Bytes that would have to be freed for it not to be nearly full.
    pub(crate) fn shortfall(&self) -> u64 {
        (self.volume() / PARTS_OF_VOLUME).max(SCARCE_BYTES).saturating_sub(self.bytes.load(SeqCst))
    }
}

/// What one log has of the free space. `assured` never exceeds `room`.
#[derive(Debug, Default)]
pub(super) struct Claim {
    /// Most unflushed bytes: messages that would exceed it are refused.
    room: usize,
    /// As much of that as has its files already, or is claimed.
    assured: usize,
    free_space: Arc<FreeSpace>,
    surplus: Arc<Surplus>,
    /// Bytes of `free_space` that are claimed for what is not flushed.
    claimed: u64,
    /// Bytes that [`Claim::overdraw`] has let in since there was last room for them.
    overdraft: usize,
}

impl Claim {
    pub(super) fn new(room: usize) -> Self {
        Self { room, ..Self::default() }
    }

    /// Joins the other logs of a file system.
    pub(super) fn join(&mut self, free_space: Arc<FreeSpace>) {
        assert_eq!(self.claimed, 0, "a claim cannot move");
        self.surplus = Arc::default();
        free_space.surpluses.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::clone(&self.surplus));
        self.free_space = free_space;
    }

    pub(super) fn free_space(&self) -> &Arc<FreeSpace> {
        &self.free_space
    }

    pub(super) fn traffic(&self) -> &VolumeTraffic {
        &self.free_space.traffic
    }

    pub(super) fn room(&self) -> usize {
        self.room
    }

    /// Whether so many unflushed bytes are sure to find space.
    #[inline]
    pub(super) fn covers(&self, unflushed: usize) -> bool {
        unflushed <= self.assured
    }

    /// Whether other logs have claims.
    pub(super) fn is_contended(&self) -> bool {
        self.free_space.claimed.load(SeqCst) > self.claimed
    }

    /// Replaces the claim, and returns the bytes that the other logs leave this one. Of two logs that claim at the same
    /// time, at least one sees the claim of the other.
    pub(super) fn replace(&mut self, bytes: u64) -> u64 {
        let before = std::mem::replace(&mut self.claimed, bytes);
        let all = match bytes.wrapping_sub(before) {
            0 => self.free_space.claimed.load(SeqCst),
            change => self.free_space.claimed.fetch_add(change, SeqCst),
        };
        self.free_space.bytes.load(SeqCst).saturating_sub(all - before)
    }

    /// The log has found this `room`. Its files and its claim are for `backed` bytes.
    pub(super) fn settle(&mut self, room: usize, backed: usize, surplus: i64) {
        (self.room, self.assured) = (room, room.min(backed));
        self.surplus.0.store(surplus, Relaxed);
    }

    /// Whether checkpoints may grow by so much: beyond their room only by [`OVERDRAFT_BYTES`] in all.
    pub(super) fn overdraw(&mut self, growth: usize, has_room: bool) -> bool {
        let overdraft = if has_room { 0 } else { self.overdraft + growth };
        let is_admitted = overdraft <= OVERDRAFT_BYTES;
        self.overdraft = if is_admitted { overdraft } else { self.overdraft };
        is_admitted
    }
}
