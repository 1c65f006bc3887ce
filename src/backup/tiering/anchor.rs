//! Tells the right archive from an empty one, as a disk that is not mounted or a wrong `url` gives.
//!
//! The *anchor* of a stream is written before its first object. Where that is missing, no object is written, since the replicas would
//! give up their messages for it, and none counts as lost.

use std::rc::Rc;

use tokio::task::JoinSet;

use crate::backup::archive::Archive;
use crate::backup::context::Context;
use crate::backup::names::Folder;
use crate::backup::thread::Shared;
use crate::backup::{Error, Result};

/// Looks for an anchor until it has seen one. Otherwise a follower would notice a wrong archive only when it has to lead.
#[derive(Default)]
pub(super) struct Check {
    request: JoinSet<Result<()>>,
    /// Of the last request.
    outcome: Option<Result<(), String>>,
}

impl Check {
    pub(super) fn begin(&mut self, context: &Rc<Context>, witness: Option<&Folder>) {
        let Some(witness) = witness.cloned() else { return self.outcome = None };
        if self.request.is_empty() && self.outcome != Some(Ok(())) {
            let context = context.clone();
            self.request.spawn_local(async move { require(&context.archive, &witness).await });
        }
    }

    /// Waits for ever without a request.
    pub(super) async fn end(&mut self, shared: &Shared) {
        let Some(ended) = self.request.join_next().await else { return std::future::pending().await };
        let outcome = ended.expect("no request is aborted");
        self.outcome = Some(outcome.map_err(|error| shared.note_failure(error.to_string())));
    }

    pub(super) fn failure(&self) -> Option<&String> {
        self.outcome.as_ref()?.as_ref().err()
    }
}

/// `witness` is another stream that has one, if this server knows any.
pub(super) async fn create(archive: &Archive, folder: &Folder, witness: Option<&Folder>) -> Result<()> {
    if let Some(witness) = witness {
        require(archive, witness).await?;
    }
    archive.create_folder(folder).await?;
    archive.put_sealed(&folder.anchor(), []).await?;
    // The disk may have gone meanwhile, and this anchor would vouch for what is below it.
    if let Some(witness) = witness
        && !archive.has(&witness.anchor()).await?
    {
        return archive.delete(&[folder.anchor()]).await.and(Err(absent(witness)));
    }
    Ok(())
}

pub(super) async fn require(archive: &Archive, folder: &Folder) -> Result<()> {
    archive.has(&folder.anchor()).await?.then_some(()).ok_or_else(|| absent(folder))
}

fn absent(folder: &Folder) -> Error {
    Error::Failed(format!("the archive has no file {}: is it the right one?", folder.anchor()))
}
