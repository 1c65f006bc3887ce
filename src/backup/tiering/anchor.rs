//! Tells the right archive from an empty one, as a disk that is not mounted or a wrong `url` gives.
//!
//! The *anchor* of a stream is written before its first object. Where that is missing, no object is written, since the replicas would
//! give up their messages for it, and none counts as lost.

use crate::backup::archive::Archive;
use crate::backup::names::Folder;
use crate::backup::{Error, Result};

/// `witness` is another stream that has one, if this server knows any.
pub(super) async fn create(archive: &Archive, folder: &Folder, witness: Option<&Folder>) -> Result<()> {
    if let Some(witness) = witness {
        require(archive, witness).await?;
    }
    archive.prepare(&folder.source).await?;
    archive.put_sealed(&folder.anchor(), Vec::new()).await
}

pub(super) async fn require(archive: &Archive, folder: &Folder) -> Result<()> {
    let path = folder.anchor();
    let absent = || Error::Failed(format!("the archive has no file {path}: is it the right one?"));
    archive.has(&path).await?.then_some(()).ok_or_else(absent)
}
