//! The numbers for the live page and for `/metrics`, at a bounded cost.
//!
//! Whatever grows with the number of connections, streams or consumers is copied out of the shards in pages, between
//! which they go on with their work. The result is a [`Sample`] that all viewers and scrapers share. Its processor time,
//! on the shards and here, is measured, and it is not taken again before [`PAUSE_FACTOR`] times that has passed. Nothing
//! is taken while nobody asks.

mod connections;
mod streams;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

pub(super) use self::connections::Connections;
pub(super) use self::streams::{State, StreamRow, Streams};
use super::pages::healthz::HealthzParams;
use super::pages::jsz::{self, Everything, Totals};
use super::process::ProcessUsage;
use super::{Facts, Source, reporter};
use crate::auth::AccountMap;
use crate::base::clock::Moment;
use crate::base::sys::thread_cpu_time;
use crate::jetstream::accounts::Account;
use crate::jetstream::cluster::ClusterSnapshot;
use crate::shard::snapshot::{ServiceSnapshot, ShardSnapshot, Want};

/// An open page keeps four samples fresh, which thus take at most 1.3 % of one core together.
const PAUSE_FACTOR: u32 = 300;
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(120);

/// Rows of each kind that a sample keeps: those that most need attention.
pub(super) const ROWS_MAX: usize = 20_000;

/// Asks the shards, and keeps their last answers.
pub(super) struct Sampler {
    source: Metered,
    usage: ProcessUsage,
    problem: Paced<Option<String>>,
    streams: Paced<Option<Streams>>,
    connections: Paced<Option<Connections>>,
}

/// The place of the last sample of one kind.
#[derive(Default)]
pub(super) struct Paced<T>(Mutex<Option<Arc<Sample<T>>>>);

/// A value, and for how long it is used.
#[derive(Debug)]
pub(super) struct Sample<T> {
    pub(super) value: T,
    pub(super) taken: Moment,
    pub(super) pause: Duration,
}

/// What costs a shard the same however much it serves.
#[derive(Debug)]
pub(super) struct Vitals {
    pub(super) facts: Facts,
    pub(super) taken: Moment,
    /// Those that have answered.
    pub(super) shards: Vec<ShardSnapshot>,
    pub(super) jetstream: Option<Totals>,
    pub(super) accounts: Arc<AccountMap<Account>>,
    pub(super) cluster: Option<ClusterSnapshot>,
    pub(super) resident_bytes: u64,
    pub(super) processor_seconds: f64,
    pub(super) processor_percent: f64,
}

/// A source that adds up what its answers cost the shards.
struct Metered {
    source: Arc<dyn Source>,
    cost_ns: AtomicU64,
}

impl Sampler {
    pub(super) fn new(source: Arc<dyn Source>) -> Self {
        Self {
            source: Metered { source, cost_ns: AtomicU64::new(0) },
            usage: ProcessUsage::start(),
            problem: Paced::default(),
            streams: Paced::default(),
            connections: Paced::default(),
        }
    }

    pub(super) fn facts(&self) -> Facts {
        self.source.facts()
    }

    /// Always of this moment.
    pub(super) fn vitals(&self) -> Vitals {
        let (facts, shards) = (self.facts(), self.source.shards(jsz::want()));
        let all = Everything::without_streams(&shards);
        Vitals {
            taken: Moment::now(),
            jetstream: Totals::new(&facts, &all),
            accounts: all.accounts,
            cluster: all.cluster,
            resident_bytes: self.usage.memory(),
            processor_seconds: self.usage.processor_seconds(),
            processor_percent: self.usage.processor_percent(),
            facts,
            shards,
        }
    }

    /// Why the server is not healthy: the reason that `/healthz` gives, or a core that does not answer.
    pub(super) fn problem(&self, vitals: &Vitals) -> Option<String> {
        let silent = || Some("a core does not answer".to_owned());
        if !vitals.is_complete() {
            return silent();
        }
        let ask = || match reporter::health(&self.source, &HealthzParams::default()) {
            Ok(health) => health.reason().map(str::to_owned),
            Err(_) => silent(),
        };
        self.paced(&self.problem, ask).value.clone()
    }

    /// Without a value if a shard has not answered.
    pub(super) fn streams(&self) -> Arc<Sample<Option<Streams>>> {
        self.paced(&self.streams, || Streams::gather(&self.source))
    }

    /// Likewise.
    pub(super) fn connections(&self) -> Arc<Sample<Option<Connections>>> {
        self.paced(&self.connections, || Connections::gather(&self.source))
    }

    /// The sample in `place`, or a new one when its pause is over.
    pub(super) fn paced<T>(&self, place: &Paced<T>, take: impl FnOnce() -> T) -> Arc<Sample<T>> {
        let mut last = place.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(sample) = last.as_ref().filter(|sample| sample.age() < sample.pause) {
            return Arc::clone(sample);
        }
        let spent = || thread_cpu_time() + Duration::from_nanos(self.source.cost_ns.load(Relaxed));
        let before = spent();
        // Freeing the old one is part of the cost.
        *last = None;
        let value = take();
        let pause = (spent().saturating_sub(before) * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
        Arc::clone(last.insert(Arc::new(Sample { value, taken: Moment::now(), pause })))
    }
}

impl<T> Sample<T> {
    pub(super) fn age(&self) -> Duration {
        Moment::now().since(self.taken)
    }
}

impl Vitals {
    /// Whether all shards have answered.
    pub(super) fn is_complete(&self) -> bool {
        self.shards.len() >= self.facts.options.cores.len()
    }
}

impl Source for Metered {
    fn facts(&self) -> Facts {
        self.source.facts()
    }

    fn shards(&self, want: Want) -> Vec<ShardSnapshot> {
        let shards = self.source.shards(want);
        self.cost_ns.fetch_add(shards.iter().map(|shard| shard.cost.as_nanos() as u64).sum(), Relaxed);
        shards
    }

    fn services(&self) -> Vec<ServiceSnapshot> {
        self.source.services()
    }
}

/// Keeps the [`ROWS_MAX`] rows with the highest rank, in that order. Equal ones stay in theirs, so that the same are
/// kept each time.
fn keep_highest<T, R: Ord>(rows: &mut Vec<T>, rank: impl Fn(&T) -> R) {
    rows.sort_by_cached_key(|row| std::cmp::Reverse(rank(row)));
    rows.truncate(ROWS_MAX);
    rows.shrink_to_fit();
}
