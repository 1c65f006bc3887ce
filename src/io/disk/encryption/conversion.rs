//! Encrypting what was stored without encryption.
//!
//! Each segment is copied, and the copy takes its name when it is on disk. So a crash leaves segments of both kinds, all
//! whole, and the next opening goes on.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;

use super::cipher::LogCipher;
use crate::io::disk::in_place::{Overwrites, stay_in_place};
use crate::io::disk::layout::ON_ITS_WAY;
use crate::io::disk::log_directory::LogDirectory;
use crate::io::disk::regular_file::{self, NoFile, flush_directory};
use crate::storage::log::{BLOCK_BYTES, SegmentHead, StoreId, bears_tag};

/// Read and written at once.
const CHUNK_BYTES: usize = 1 << 20;

/// Encrypts the segments in the directory of a log that are not encrypted. Needs room for one more of them.
///
/// # Errors
/// When one cannot be written. Nothing is lost then.
pub(crate) fn encrypt_segments(directory: &LogDirectory, cipher: &LogCipher, store: StoreId) -> io::Result<()> {
    let mut has_begun = false;
    for (slot, bytes) in directory.slots()? {
        let path = directory.file_of(slot);
        let file = match regular_file::open_to_read(&path) {
            Ok(file) => file,
            // The log tells of it when it wants to read it.
            Err(error) if error.get_ref().is_some_and(|inner| inner.is::<NoFile>()) => continue,
            Err(error) => return Err(error),
        };
        if !is_plain(&file, bytes, store)? {
            continue;
        }
        if !std::mem::replace(&mut has_begun, true) {
            // Their subjects can be read.
            directory.remove_indexes(|_| true)?;
        }
        let mut name = path.clone().into_os_string();
        name.push(ON_ITS_WAY);
        let copy = regular_file::open(OpenOptions::new().write(true).create(true).truncate(true), 0, name.as_ref())?;
        if directory.overwrites() == Overwrites::InPlaceIfAsked {
            stay_in_place(&copy)?;
        }
        let mut chunk = Vec::new();
        for offset in (0..bytes).step_by(CHUNK_BYTES) {
            chunk.resize(CHUNK_BYTES.min((bytes - offset) as usize), 0);
            read(&file, offset, &mut chunk)?;
            for (block, place) in chunk.chunks_exact_mut(BLOCK_BYTES).zip((offset..).step_by(BLOCK_BYTES)) {
                if !is_blank(block) {
                    cipher.encrypt(slot, place, block);
                }
            }
            copy.write_all_at(&chunk, offset)?;
        }
        copy.sync_all()?;
        fs::rename(&name, &path)?;
        flush_directory(directory.path())?;
    }
    Ok(())
}

fn is_blank(block: &[u8]) -> bool {
    block.iter().all(|byte| *byte == 0)
}

/// Whether the head of a segment or a batch of this store can be read in a file as it is.
fn is_plain(file: &File, bytes: u64, store: StoreId) -> io::Result<bool> {
    let mut chunk = Vec::new();
    for offset in (0..bytes).step_by(CHUNK_BYTES) {
        chunk.resize(CHUNK_BYTES.min((bytes - offset) as usize), 0);
        read(file, offset, &mut chunk)?;
        if offset == 0 && SegmentHead::parse(&chunk).is_ok()
            || chunk.chunks(BLOCK_BYTES).any(|block| bears_tag(block, store.tag()))
        {
            return Ok(true);
        }
        // The first block of a segment that was used is not blank, unless it is damaged.
        if offset == 0 && !is_blank(&chunk[..BLOCK_BYTES.min(chunk.len())]) {
            return Ok(false);
        }
    }
    Ok(false)
}

/// Blocks that the device does not give are lost already: they become zeros.
fn read(file: &File, offset: u64, chunk: &mut [u8]) -> io::Result<()> {
    if file.read_exact_at(chunk, offset).is_ok() {
        return Ok(());
    }
    for (block, place) in chunk.chunks_mut(BLOCK_BYTES).zip((offset..).step_by(BLOCK_BYTES)) {
        match file.read_exact_at(block, place) {
            Err(error) if error.raw_os_error() == Some(libc::EIO) => block.fill(0),
            outcome => outcome?,
        }
    }
    Ok(())
}
