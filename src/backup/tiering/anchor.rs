//! Tells the right archive from an empty one, as a disk that is not mounted or a wrong `url` gives.
//!
//! The *anchor* of a source is written before its first object. Where that is missing, no object is written, since the replicas would
//! give up their messages for it, and none counts as lost.

use crate::backup::archive::Archive;
use crate::backup::names::Source;
use crate::backup::{Error, Result};

fn path_of(source: &Source) -> String {
    format!("{source}/anchor")
}

pub(super) async fn create(archive: &Archive, source: &Source) -> Result<()> {
    archive.prepare(source).await?;
    archive.put_sealed(&path_of(source), Vec::new()).await
}

pub(super) async fn require(archive: &Archive, source: &Source) -> Result<()> {
    let path = path_of(source);
    let absent = || Error::Failed(format!("the archive has no file {path}: is it the right one?"));
    archive.has(&path).await?.then_some(()).ok_or_else(absent)
}
