//! Runs a [`Sweeper`] for each source of which this server knows all streams.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use tokio::task::JoinSet;

use super::export::{Existing, SourceState, Version};
use super::names::{Folder, Source};
use super::sweeper::Sweeper;
use super::thread::Shared;
use super::writer::Context;
use super::{Error, Result};

#[derive(Default)]
pub(super) struct Sweeps {
    inventories: HashMap<Source, Inventory>,
    under_way: JoinSet<(Source, Sweeper, Result<()>)>,
    version: Option<Version>,
}

#[derive(Default)]
struct Inventory {
    existing: Rc<HashSet<Folder>>,
    /// `None` before its first sweep, and during one.
    sweeper: Option<Sweeper>,
    is_busy: bool,
    failure: Option<String>,
}

impl Sweeps {
    /// That of the list of a cluster's streams which it has.
    pub(super) fn version(&self) -> Option<Version> {
        self.version
    }

    /// `here` are the folders of the streams that the shards have.
    pub(super) fn begin(&mut self, context: &Rc<Context>, sources: Vec<SourceState>, here: &[&Folder]) {
        let (mut former, version) = (std::mem::take(&mut self.inventories), self.version.take());
        for SourceState { source, existing, meta_lead, .. } in sources {
            let mut inventory = former.remove(&source).unwrap_or_default();
            match existing {
                Existing::Unknown => {
                    // The sweeper stays, or one that is often held up would never have two runs in a row.
                    self.inventories.insert(source, Inventory { existing: Rc::default(), failure: None, ..inventory });
                    continue;
                }
                Existing::Unchanged => self.version = version,
                Existing::Here => {
                    let folders =
                        HashSet::from_iter(here.iter().filter(|it| it.source == source).map(|it| (*it).clone()));
                    if *inventory.existing != folders {
                        inventory.existing = Rc::new(folders);
                    }
                }
                Existing::Listed { version, streams } => {
                    let folders = streams.iter().map(|it| Folder::new(&source, &it.account, &it.name, it.id));
                    (inventory.existing, self.version) = (Rc::new(folders.collect()), Some(version));
                }
            }
            if !std::mem::replace(&mut inventory.is_busy, true) {
                let (context, source, existing) = (context.clone(), source.clone(), inventory.existing.clone());
                let mut sweeper = inventory.sweeper.take().unwrap_or_default();
                self.under_way.spawn_local(async move {
                    let outcome = sweeper.run(&context, &source, &existing, meta_lead).await;
                    (source, sweeper, outcome)
                });
            }
            self.inventories.insert(source, inventory);
        }
    }

    /// Waits until one ends, for ever if none is under way. Returns whether it has failed.
    pub(super) async fn end_next(&mut self, shared: &Shared) -> bool {
        let Some(ended) = self.under_way.join_next().await else { return std::future::pending().await };
        let (source, sweeper, outcome) = ended.expect("no sweep is aborted");
        let Some(inventory) = self.inventories.get_mut(&source) else { return false };
        (inventory.sweeper, inventory.is_busy) = (Some(sweeper), false);
        // The next meta leader takes the work over.
        let error = outcome.err().filter(|error| *error != Error::Gone);
        inventory.failure = error.map(|error| shared.note_failure(error.to_string()));
        inventory.failure.is_some()
    }

    pub(super) fn failures(&self) -> impl Iterator<Item = &String> {
        self.inventories.values().flat_map(|inventory| &inventory.failure)
    }
}
