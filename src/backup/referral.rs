//! The tier of a stream stays in its first folder when its server joins a cluster, and nobody sweeps the source of that any more. A
//! *referral* in the folder that the stream would have today names it, so that it is marked and deleted after that one has expired.

use super::archive::Archive;
use super::names::Folder;
use super::{Error, Result, object};

/// Makes sure that `folder` refers to the `first` one of its stream.
pub(super) async fn write(archive: &Archive, folder: &Folder, first: &Folder) -> Result<()> {
    let path = folder.referral();
    if archive.has(&path).await? || !archive.has(&first.anchor()).await? {
        return Ok(());
    }
    archive.create_folder(folder).await?;
    archive.put_sealed(&path, object::seal(&path, first.to_string().as_bytes(), None)?).await
}

/// The folder that one refers to. A damaged referral is like none.
pub(super) async fn read(archive: &Archive, folder: &Folder) -> Result<Option<Folder>> {
    if !folder.source.is_of_tiers {
        return Ok(None);
    }
    let path = folder.referral();
    let content = match archive.get_sealed(&path).await {
        Ok(mut sealed) => object::open(&path, &mut sealed, &[]).ok(),
        Err(Error::Missing(_)) => None,
        Err(error) => return Err(error),
    };
    Ok(content.and_then(|content| Folder::of_tier(str::from_utf8(&content).ok()?)))
}
