//! The files of a store, seen from outside: the space that they take, and their pages in the kernel's cache.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::failure::{Failure, Outcome};
use crate::sys;

/// The bytes that are allocated to the files below a folder.
pub(super) fn disk_bytes(folder: &Path) -> Outcome<u64> {
    let mut bytes = 0;
    let measured = visit(folder, &mut |file| file.metadata().map(|metadata| bytes += metadata.blocks() * 512));
    measured.map_err(Failure::during(format_args!("cannot measure {}", folder.display())))?;
    Ok(bytes)
}

/// Makes the next read of any file below a folder go to the disk.
pub(super) fn drop_from_page_cache(folder: &Path) -> Outcome<()> {
    visit(folder, &mut |file| sys::drop_from_page_cache(&File::open(file)?))
        .map_err(Failure::during(format_args!("cannot drop {} from the page cache", folder.display())))
}

fn visit(folder: &Path, action: &mut dyn FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        match if path.is_dir() { visit(&path, action) } else { action(&path) } {
            // A running server may remove what has just been listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
    }
    Ok(())
}
