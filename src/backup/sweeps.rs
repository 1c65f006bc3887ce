//! Runs a [`Sweeper`] for each source of which this server knows all streams.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::time::Instant;

use tokio::task::JoinSet;

use super::context::Context;
use super::export::{Existing, Place, SourceState, Version};
use super::names::{Folder, Source};
use super::sweeper::{Inventory, Sweeper};
use super::thread::Shared;
use super::{Error, Result, first_and_more};

#[derive(Default)]
pub(super) struct Sweeps {
    sources: HashMap<Source, Swept>,
    under_way: JoinSet<Ended>,
    version: Option<Version>,
}

#[derive(Default)]
struct Swept {
    /// `None` while another server knows all streams.
    existing: Option<Rc<HashSet<Folder>>>,
    /// What the sweeper has found out holds only while this stays.
    meta_lead: Option<(Place, u64)>,
    /// `None` before its first sweep, and during one.
    sweeper: Option<Sweeper>,
    /// See [`Sweeper::covered`].
    covered: Option<Instant>,
    /// What stands for that until there is one: the round before this server has come to know all streams.
    begun_after: Option<Instant>,
    has_expired: bool,
    lost: usize,
    wants_audit: bool,
    is_busy: bool,
    failure: Option<String>,
}

/// Of one sweep.
struct Ended {
    source: Source,
    meta_lead: Option<(Place, u64)>,
    sweeper: Sweeper,
    has_expired: bool,
    outcome: Result<()>,
}

impl Sweeps {
    /// That of the list of a cluster's streams which it has.
    pub(super) fn version(&self) -> Option<Version> {
        self.version
    }

    /// Takes a listing: when it began, when the last round and the one before did, and the folders of the streams that the shards have.
    pub(super) fn begin(
        &mut self,
        context: &Rc<Context>,
        sources: Vec<SourceState>,
        [listed_at, round_at, round_before]: [Instant; 3],
        here: &[&Folder],
    ) {
        let (mut former, version) = (std::mem::take(&mut self.sources), self.version.take());
        for SourceState { source, existing, meta_lead, .. } in sources {
            let mut swept = former.remove(&source).unwrap_or_default();
            if swept.meta_lead != meta_lead {
                swept = Swept { meta_lead, existing: swept.existing, is_busy: swept.is_busy, ..Swept::default() };
            }
            match existing {
                Existing::Unknown => swept.existing = None,
                Existing::Unchanged => self.version = version,
                Existing::Here => {
                    let folders = here.iter().filter(|it| it.source == source).map(|it| (*it).clone()).collect();
                    if swept.existing.as_deref() != Some(&folders) {
                        swept.existing = Some(Rc::new(folders));
                    }
                }
                Existing::Listed { version, streams } => {
                    let folders = streams.iter().map(|it| Folder::new(&source, &it.account, &it.name, it.id));
                    (swept.existing, self.version) = (Some(Rc::new(folders.collect())), Some(version));
                }
            }
            swept.begun_after = swept.existing.as_ref().map(|_| swept.begun_after.unwrap_or(round_before));
            if let Some(existing) = swept.existing.clone()
                && !std::mem::replace(&mut swept.is_busy, true)
            {
                let is_audit = std::mem::take(&mut swept.wants_audit);
                let inventory = Inventory { existing, is_audit, listed_at, round_at, meta_lead };
                let (context, source) = (context.clone(), source.clone());
                let mut sweeper = swept.sweeper.take().unwrap_or_default();
                self.under_way.spawn_local(async move {
                    let outcome = sweeper.run(&context, &source, &inventory).await;
                    let has_expired = sweeper.has_expired(&context);
                    Ended { source, meta_lead, sweeper, has_expired, outcome }
                });
            }
            self.sources.insert(source, swept);
        }
    }

    /// Has the folders listed again in the next round, as after a change of the streams.
    pub(super) fn audit(&mut self) {
        self.sources.values_mut().for_each(|swept| swept.wants_audit = true);
    }

    /// Waits until one ends, for ever if none is under way. Returns whether it has failed.
    pub(super) async fn end_next(&mut self, shared: &Shared) -> bool {
        let Some(ended) = self.under_way.join_next().await else { return std::future::pending().await };
        let Ended { source, meta_lead, sweeper, has_expired, outcome } = ended.expect("no sweep is aborted");
        let Some(swept) = self.sources.get_mut(&source) else { return false };
        swept.is_busy = false;
        if swept.meta_lead != meta_lead {
            return false;
        }
        let lost = Vec::from_iter(sweeper.lost());
        if std::mem::replace(&mut swept.lost, lost.len()) < lost.len()
            && let Some(folders) = first_and_more(lost)
        {
            tracing::warn!(
                "{}: streams are gone that nobody has deleted, so the archive keeps {folders}; restore what you need, then run `leat backup forget ARCHIVE --source {}`, which also gives up lost changes",
                shared.duty.name(),
                source.name()
            );
        }
        (swept.covered, swept.has_expired, swept.sweeper) = (sweeper.covered(), has_expired, Some(sweeper));
        // The next meta leader takes the work over.
        let error = outcome.err().filter(|error| *error != Error::Gone);
        swept.failure = error.map(|error| shared.note_failure(error.to_string()));
        swept.failure.is_some()
    }

    /// The earliest [`Sweeper::covered`].
    pub(super) fn covered(&self) -> Option<Instant> {
        let known = self.sources.values().filter(|swept| swept.existing.is_some());
        known.filter_map(|swept| swept.covered.or(swept.begun_after)).min()
    }

    /// Whether something is left to do for the round that began at that time.
    pub(super) fn is_behind(&self, round_at: Instant) -> bool {
        let mut known = self.sources.values().filter(|swept| swept.existing.is_some());
        known.any(|swept| swept.has_expired || swept.covered < Some(round_at))
    }

    /// See [`Sweeper::lost`].
    pub(super) fn count_lost(&self) -> usize {
        self.sources.values().map(|swept| swept.lost).sum()
    }

    pub(super) fn failures(&self) -> impl Iterator<Item = &String> {
        self.sources.values().flat_map(|swept| &swept.failure)
    }
}
