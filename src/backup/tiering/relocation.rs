//! Copies the objects of a stream that has joined a cluster to a folder of that source.
//!
//! A source deletes only in its own folders. So a volume of the single server, or another cluster that is founded on one, cannot take away
//! what the stream needs, nor the other way round. The former folder stays as it is.

use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::{Mutex, Semaphore};
use tokio::task::JoinSet;

use super::objects::Vault;
use super::{Objects, TierTask, anchor};
use crate::backup::context::Context;
use crate::backup::export::{Place, Task, ask};
use crate::backup::names::Folder;
use crate::backup::thread::Shared;
use crate::backup::{Error, Result};
use crate::storage::stream::TierFolder;

const STREAMS_MAX: usize = 2;
/// Objects of one stream that are copied at once, and between two looks at its list.
const COPIES_MAX: usize = 4;
const BATCH_OBJECTS: usize = 256;
/// Enough for a commit. Otherwise the decision is repeated.
const COMMIT_PAUSE: Duration = Duration::from_millis(50);

/// A stream that is led here, and whose objects are not in its own folder.
pub(super) struct Relocation {
    pub(super) name: String,
    pub(super) stream: (usize, Place),
    pub(super) to: Folder,
    /// Held while an object of the stream is written. The last copies are made without new objects, or they might never end.
    pub(super) writing: Rc<Mutex<()>>,
}

/// They run beside the steps of their streams, since a copy may take hours.
pub(super) struct Relocations {
    attempts: HashMap<(usize, Place), Attempt>,
    under_way: JoinSet<(Relocation, Result<()>)>,
    turns: Rc<Semaphore>,
}

/// The last one of a stream.
#[derive(Default)]
struct Attempt {
    is_busy: bool,
    failure: Option<String>,
    /// Something was copied since that.
    has_copied: Rc<Cell<bool>>,
}

impl Relocations {
    pub(super) fn new() -> Self {
        Self { attempts: HashMap::new(), under_way: JoinSet::new(), turns: Rc::new(Semaphore::new(STREAMS_MAX)) }
    }

    /// Takes all of a survey.
    pub(super) fn begin(&mut self, context: &Rc<Context>, all: impl Iterator<Item = Relocation>) {
        let mut former = std::mem::take(&mut self.attempts);
        for relocation in all {
            let attempt = former.remove(&relocation.stream).unwrap_or_default();
            let attempt = self.attempts.entry(relocation.stream).or_insert(attempt);
            if !std::mem::replace(&mut attempt.is_busy, true) {
                let (context, turns, has_copied) = (context.clone(), self.turns.clone(), attempt.has_copied.clone());
                self.under_way.spawn_local(async move {
                    let _turn = turns.acquire().await;
                    let outcome = relocation.run(&context, &has_copied).await;
                    (relocation, outcome)
                });
            }
        }
        self.attempts.extend(former.into_iter().filter(|(_, attempt)| attempt.is_busy));
    }

    /// Waits until one ends, for ever if none is under way.
    pub(super) async fn end_next(&mut self, shared: &Shared) {
        let Some(ended) = self.under_way.join_next().await else { return std::future::pending().await };
        let (Relocation { name, stream, to, .. }, outcome) = ended.expect("none is aborted");
        // Its next leader takes the work over.
        let error = outcome.err().filter(|error| *error != Error::Gone);
        let failure =
            error.map(|error| shared.note_failure(format!("{name}: its objects cannot be copied to {to}: {error}")));
        self.attempts.insert(stream, Attempt { failure, ..Attempt::default() });
    }

    pub(super) fn failures(&self) -> impl Iterator<Item = &String> {
        self.attempts.values().filter(|attempt| !attempt.has_copied.get()).flat_map(|attempt| &attempt.failure)
    }
}

impl Relocation {
    async fn run(&self, Context { archive, shards, .. }: &Context, has_copied: &Cell<bool>) -> Result<()> {
        let (&Self { stream: (shard, place), ref to, .. }, shards) = (self, &**shards);
        let list = || ask(shards, shard, |answer| Task::Tier(TierTask::Objects(place, answer)));
        let former = list().await?.folder;
        let from = Vault::of(&former)?.folder;
        if from == *to {
            return Ok(());
        }
        // Volumes may have gone back to a time when the copy was under way, and the former folder may be gone by now.
        if !archive.has(&to.anchor()).await? {
            anchor::create(archive, to, Some(&from)).await?;
        }
        let folder = TierFolder { path: to.to_string(), first_path: former.first_path.or(Some(former.path)), ..former };
        let mut copied = HashSet::<_>::from_iter(archive.data_names(to).await?);
        let mut pause = None;
        while let Objects { folder: present, revision, names, .. } = list().await?
            && present != folder
        {
            let names = names.into_iter().map(|(revision, random)| (revision as i64, random));
            let batch = Vec::from_iter(names.filter(|name| !copied.contains(name)).take(BATCH_OBJECTS));
            let copies = stream::iter(&batch).map(|name| archive.copy(from.data(*name), to.data(*name)));
            copies.buffer_unordered(COPIES_MAX).try_collect::<()>().await?;
            has_copied.set(has_copied.get() || !batch.is_empty());
            if batch.is_empty() {
                let task = |answer| Task::Tier(TierTask::Relocate(place, folder.clone(), revision, answer));
                ask(shards, shard, task).await?;
                tokio::time::sleep(COMMIT_PAUSE).await;
            }
            if batch.len() < BATCH_OBJECTS && pause.is_none() {
                pause = Some(self.writing.lock().await);
            }
            copied.extend(batch);
        }
        tracing::info!("Tiering: {} has its objects in {to} now, and only earlier volumes need {from}", self.name);
        Ok(())
    }
}
