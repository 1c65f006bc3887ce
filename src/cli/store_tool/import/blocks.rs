//! A folder of nats-server with blocks of messages.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::cipher::Keyring;
use super::found::MESSAGES;
use super::packed::{self, BLOCK_BYTES_MAX, Content, HEAD_BYTES_MAX};
use super::path_error;
use crate::io::disk::regular_file;
use crate::jetstream::api::filestore::records::Records;

/// What takes the place of the messages when they are purged. If the server ended before that, it counts already.
const MESSAGES_AFTER_PURGE: &str = "__new_msgs__";

/// The blocks of a stream, or of an atomic batch.
#[derive(Debug)]
pub(super) struct Blocks {
    pub(super) folder: PathBuf,
    /// In ascending order.
    pub(super) numbers: Vec<u32>,
    name: String,
    keyring: Keyring,
}

impl Blocks {
    /// Finds the blocks below `path`, which has the files of what is called `name`.
    ///
    /// # Errors
    /// The folder cannot be read.
    pub(super) fn find(path: &Path, name: &str, keyring: &Keyring) -> Result<Self, String> {
        let mut folder = path.join(MESSAGES_AFTER_PURGE);
        let mut numbers = numbers_in(&folder).unwrap_or_default();
        if numbers.is_empty() {
            folder = path.join(MESSAGES);
            numbers = numbers_in(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
        }
        Ok(Self { folder, numbers, name: name.to_owned(), keyring: keyring.clone() })
    }

    pub(super) fn path_of(&self, block: u32) -> PathBuf {
        self.folder.join(format!("{block}.blk"))
    }

    /// A block, decrypted and unpacked.
    ///
    /// # Errors
    /// It cannot be read or decrypted.
    pub(super) fn read(&self, block: u32) -> Result<Content, String> {
        self.decrypted(block, BLOCK_BYTES_MAX).map(Content::of)
    }

    /// Bytes of all blocks when they are unpacked.
    ///
    /// # Errors
    /// One cannot be read or decrypted.
    pub(super) fn unpacked_bytes(&self) -> Result<u64, String> {
        self.numbers.iter().try_fold(0_u64, |sum, block| {
            let path = self.path_of(*block);
            let head = self.decrypted(*block, HEAD_BYTES_MAX).map_err(|why| format!("{}: {why}", path.display()))?;
            let file_bytes = fs::metadata(&path).map_err(path_error(&path))?.len();
            Ok(sum.saturating_add(packed::unpacked_bytes(&head).unwrap_or(file_bytes)))
        })
    }

    fn decrypted(&self, block: u32, bytes_max: usize) -> Result<Vec<u8>, String> {
        let path = self.path_of(block);
        let file = regular_file::read(&path, bytes_max).map_err(|error| error.to_string())?;
        let mut file = file.ok_or("it is missing")?;
        // A server that is killed as it begins a block may leave an empty key file.
        if !file.is_empty()
            && let Some(key) = self.keyring.unlock(&path.with_extension("key"), &format!("{}:{block}", self.name))?
        {
            key.decrypt(&mut file);
        }
        Ok(file)
    }

    pub(super) fn records<'a>(&self, block: u32, content: &'a Content) -> Records<'a> {
        Records::new(&self.name, block, &content.bytes)
    }
}

fn numbers_in(folder: &Path) -> io::Result<Vec<u32>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        numbers.extend(name.to_str().and_then(|name| name.strip_suffix(".blk")?.parse::<u32>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}
