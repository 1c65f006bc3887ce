//! Logs that lie outside of their store's directory, which has a symbolic link to each.
//!
//! A copy of the store has the same links, and neither the lock of the store nor its identity tells the two apart. So such
//! a log has a lock of its own, and a file with the path of its *owner*, the only store that opens it.

use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};

use super::{DIRECTORY_MODE, Unusable, canonical, is_vacant, lock, was_used};
use crate::io::disk::identity::Lock;
use crate::io::disk::layout::{IDENTITY, OWNER};
use crate::io::disk::regular_file::{self, flush_directory, is_disk_full};
use crate::storage::log::StoreId;

/// Makes a directory in `data_dir`, and `log` a link to it. The name is random, so that stores can share a data directory.
/// The link comes last: one that leads nowhere always means a loss.
pub(super) fn create(store: &Path, log: &Path, data_dir: &Path) -> Result<(), Unusable> {
    let owner = canonical(store)?;
    let create = || {
        let mut name = log.file_name().unwrap_or_default().to_owned();
        name.push(format!("-{:016x}", getrandom::u64().map_err(io::Error::other)?));
        let target = data_dir.join(name);
        DirBuilder::new().mode(DIRECTORY_MODE).create(&target)?;
        write_owner(&target, &owner)?;
        flush_directory(data_dir).map(|()| target)
    };
    let target = create().map_err(|error| Unusable::Io(data_dir.to_owned(), error))?;
    symlink(&target, log).map_err(|error| {
        // Each start tries again, and would leave one behind.
        let _ = fs::remove_dir_all(&target);
        Unusable::Io(log.to_owned(), error)
    })
}

/// Undoes [`create`] for a log that no identity counts, unless something is in it. An operator's own link stays.
pub(super) fn discard(store: &Path, log: &Path, id: StoreId) -> Result<(), Unusable> {
    let Some(target) = log.read_link().ok().filter(|target| is_named_after(target, log)) else { return Ok(()) };
    if is_vacant(log, id) || matches!(log.try_exists(), Ok(false)) {
        let removed = fs::remove_file(log).and_then(|()| flush_directory(store));
        removed.map_err(|error| Unusable::Io(log.to_owned(), error))?;
        // What stays is in nobody's way.
        let _ = fs::remove_dir_all(store.join(target));
    }
    Ok(())
}

/// Whether a directory has a name that [`create`] gives to that of `log`.
pub(super) fn is_named_after(directory: &Path, log: &Path) -> bool {
    let [name, of_log] = [directory, log].map(|path| path.file_name().unwrap_or_default().as_bytes());
    let number = name.strip_prefix(of_log).and_then(|rest| rest.strip_prefix(b"-"));
    number.is_some_and(|number| number.len() == 16 && number.iter().all(u8::is_ascii_hexdigit))
}

/// Whether a log is a link with nothing of a log behind it, as when its disk is not mounted.
pub(crate) fn is_unreachable(log: &Path) -> bool {
    log.is_symlink() && ![OWNER, IDENTITY].iter().any(|name| log.join(name).exists()) && !was_used(log).unwrap_or(false)
}

/// Refuses a log that is a link to that of another store.
pub(crate) fn check_owner(store: &Path, log: &Path) -> Result<(), Unusable> {
    match if log.is_symlink() { owner_of(log)? } else { None } {
        Some(owner) if owner != canonical(store)? => Err(Unusable::OtherOwner(log.to_owned(), owner)),
        _ => Ok(()),
    }
}

/// Takes a log for this process, if it is a link. One without an owner becomes this store's.
pub(super) fn claim(store: &Path, log: &Path) -> Result<Option<Lock>, Unusable> {
    if !log.is_symlink() {
        return Ok(None);
    }
    check_owner(store, log)?;
    let lock = lock(log)?;
    if owner_of(log)?.is_none() {
        match write_owner(log, &canonical(store)?) {
            // The store has to open to be emptied.
            Err(error) if is_disk_full(&error) => {}
            written => written.map_err(|error| Unusable::Io(log.join(OWNER), error))?,
        }
    }
    Ok(Some(lock))
}

pub(super) fn owner_of(log: &Path) -> Result<Option<PathBuf>, Unusable> {
    let file = log.join(OWNER);
    let text = regular_file::read(&file, libc::PATH_MAX as usize + 1).map_err(|error| Unusable::Io(file, error))?;
    Ok(text.map(|text| OsString::from_vec(text.strip_suffix(b"\n").unwrap_or(&text).to_vec()).into()))
}

fn write_owner(log: &Path, store: &Path) -> io::Result<()> {
    regular_file::replace(log, OWNER, &[store.as_os_str().as_bytes(), b"\n"].concat())
}
