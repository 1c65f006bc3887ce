//! The atomics of the rings and sleep flags in unit tests: every access is a point where the simulator may let
//! another shard go on. Outside of a simulation they are plain atomics.

use std::sync::atomic::{self, Ordering};

use super::world::point;

/// See [`atomic::AtomicBool`].
#[derive(Debug)]
pub(crate) struct AtomicBool(atomic::AtomicBool);

impl AtomicBool {
    pub(crate) fn new(value: bool) -> Self {
        Self(atomic::AtomicBool::new(value))
    }

    pub(crate) fn load(&self, order: Ordering) -> bool {
        point();
        self.0.load(order)
    }

    pub(crate) fn store(&self, value: bool, order: Ordering) {
        point();
        self.0.store(value, order);
        point();
    }

    pub(crate) fn swap(&self, value: bool, order: Ordering) -> bool {
        point();
        self.0.swap(value, order)
    }
}

/// See [`atomic::AtomicU64`].
#[derive(Debug, Default)]
pub(crate) struct AtomicU64(atomic::AtomicU64);

impl AtomicU64 {
    pub(crate) fn new(value: u64) -> Self {
        Self(atomic::AtomicU64::new(value))
    }

    pub(crate) fn load(&self, order: Ordering) -> u64 {
        point();
        self.0.load(order)
    }

    pub(crate) fn store(&self, value: u64, order: Ordering) {
        point();
        self.0.store(value, order);
        point();
    }

    pub(crate) fn swap(&self, value: u64, order: Ordering) -> u64 {
        point();
        self.0.swap(value, order)
    }

    pub(crate) fn fetch_or(&self, bits: u64, order: Ordering) {
        point();
        self.0.fetch_or(bits, order);
        point();
    }
}
