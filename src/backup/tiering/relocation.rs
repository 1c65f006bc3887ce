//! Copies the objects of a stream that has joined a cluster to a folder of that source.
//!
//! A source deletes only in its own folders. So a volume of the single server, or another cluster that is founded on one, cannot take away
//! what the stream needs, nor the other way round. The former folder stays as it is.

use std::collections::HashSet;
use std::rc::Rc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use super::objects::Vault;
use super::{Objects, TierTask, anchor};
use crate::backup::export::{Place, Task, ask};
use crate::backup::names::Folder;
use crate::backup::thread::Shared;
use crate::backup::writer::Context;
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
#[derive(Default)]
pub(super) struct Relocations {
    /// It ends with the failure of one.
    round: JoinSet<Option<String>>,
    failure: Option<String>,
}

impl Relocations {
    /// Takes all of a survey.
    pub(super) fn begin(&mut self, context: &Rc<Context>, all: Vec<Relocation>) {
        self.failure.take_if(|_| all.is_empty());
        if all.is_empty() || !self.round.is_empty() {
            return;
        }
        let context = context.clone();
        self.round.spawn_local(async move {
            let each = async |relocation: Relocation| {
                // Its next leader takes the work over.
                let error = relocation.run(&context).await.err().filter(|error| *error != Error::Gone)?;
                Some(format!("{}: its objects cannot be copied to {}: {error}", relocation.name, relocation.to))
            };
            stream::iter(all).map(each).buffer_unordered(STREAMS_MAX).fold(None, async |one, next| one.or(next)).await
        });
    }

    /// Waits for ever without a round.
    pub(super) async fn end(&mut self, shared: &Shared) {
        let Some(ended) = self.round.join_next().await else { return std::future::pending().await };
        self.failure = ended.expect("no round is aborted").map(|text| shared.note_failure(text));
    }

    pub(super) fn failure(&self) -> Option<&String> {
        self.failure.as_ref()
    }
}

impl Relocation {
    async fn run(&self, Context { archive, shards, .. }: &Context) -> Result<()> {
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
