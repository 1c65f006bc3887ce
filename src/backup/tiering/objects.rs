//! An object of tiering: runs of [messages](crate::backup::export), and then their index. That has the last number and the size of each
//! run, as varints.
//!
//! Each of these parts is in an [envelope](crate::backup::object) of its own, with the key of the stream, and with its offset behind the
//! path in the first folder of the stream. So one message takes two short reads.

use std::ops::{Range, RangeInclusive};

use crate::backup::export::{Messages, read_message};
use crate::backup::names::Folder;
use crate::backup::object::{self, Key};
use crate::backup::{Error, Result};
use crate::storage::log::Message;
use crate::storage::log::format::varint::{Reader, put};
use crate::storage::store::ArchivedRun;
use crate::storage::stream::{Object, TierFolder};

const RUN_BYTES: usize = 64 << 10;

/// Where the objects of a stream are, and their key.
pub(super) struct Vault {
    pub(super) folder: Folder,
    pub(super) key: Key,
    /// Another one if the stream has [joined a cluster](super::relocation).
    pub(super) first_folder: Folder,
}

/// One that is being filled.
pub(super) struct Packer<'a> {
    vault: &'a Vault,
    label: String,
    bytes: Vec<u8>,
    run: Messages,
    index: Vec<u8>,
}

/// The last number of each run, and where it ends.
pub(super) struct Index(Vec<(u64, u64)>);

impl Vault {
    pub(super) fn of(TierFolder { path, key, first_path }: &TierFolder) -> Result<Self> {
        let read = || {
            let (folder, first_folder) =
                (Folder::of_tier(path)?, Folder::of_tier(first_path.as_ref().unwrap_or(path))?);
            Some(Self { folder, key: Key::new(key[..].try_into().ok()?), first_folder })
        };
        read().ok_or_else(|| Error::Failed("its folder in the archive makes no sense".to_owned()))
    }

    pub(super) fn path(&self, (revision, random): (u64, u64)) -> String {
        self.folder.data((revision as i64, random))
    }

    pub(super) fn path_of(&self, object: &Object) -> String {
        self.path((object.revision, object.random))
    }

    /// What the parts of an object are authenticated with.
    pub(super) fn label(&self, object: &Object) -> String {
        self.first_folder.data((object.revision as i64, object.random))
    }

    fn open(&self, label: &str, offset: u64, part: &mut [u8]) -> Option<Vec<u8>> {
        let is_sealed = object::has_key(part, Some(&self.key));
        object::open(&format!("{label}@{offset}"), part, std::slice::from_ref(&self.key)).ok().filter(|_| is_sealed)
    }

    /// `None` if it is damaged.
    pub(super) fn run(&self, label: &str, offset: u64, part: &mut [u8]) -> Option<ArchivedRun> {
        let (content, mut messages) = (self.open(label, offset, part)?, Vec::new());
        let reader = &mut Reader::new(&content);
        while !reader.rest().is_empty() {
            messages.push(read_message(reader).ok()?);
        }
        (!messages.is_empty()).then(|| ArchivedRun::new(&messages))
    }

    /// Likewise.
    pub(super) fn index(&self, label: &str, offset: u64, part: &mut [u8]) -> Option<Index> {
        let (content, mut runs, mut end) = (self.open(label, offset, part)?, Vec::new(), 0);
        let reader = &mut Reader::new(&content);
        while !reader.rest().is_empty() {
            let last = reader.number().ok()?;
            end += reader.number().ok()?;
            runs.push((last, end));
        }
        Some(Index(runs))
    }
}

impl<'a> Packer<'a> {
    pub(super) fn new(vault: &'a Vault, object: &Object) -> Self {
        Self { vault, label: vault.label(object), bytes: Vec::new(), run: Messages::default(), index: Vec::new() }
    }

    pub(super) fn add(&mut self, message: &Message<'_>) -> Result<()> {
        if self.run.bytes.len() + message.body_bytes() > RUN_BYTES {
            self.end_run()?;
        }
        self.run.push(message);
        Ok(())
    }

    fn end_run(&mut self) -> Result<()> {
        let (mut run, offset) = (std::mem::take(&mut self.run), self.bytes.len());
        if run.count > 0 {
            self.append(&run.bytes)?;
            [run.last, (self.bytes.len() - offset) as u64].into_iter().for_each(|number| put(&mut self.index, number));
        }
        run.clear();
        self.run = run;
        Ok(())
    }

    fn append(&mut self, content: &[u8]) -> Result<()> {
        let parts = object::seal(&format!("{}@{}", self.label, self.bytes.len()), content, Some(&self.vault.key))?;
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        Ok(())
    }

    /// Notes in `object` where its index is.
    pub(super) fn finish(mut self, object: &mut Object) -> Result<Vec<u8>> {
        self.end_run()?;
        object.index_at = self.bytes.len() as u64;
        let index = std::mem::take(&mut self.index);
        self.append(&index)?;
        object.end = self.bytes.len() as u64;
        Ok(self.bytes)
    }
}

impl Index {
    /// The runs that may have these numbers: the last number of each, and its bytes.
    pub(super) fn runs(&self, seqs: &RangeInclusive<u64>) -> Vec<(u64, Range<u64>)> {
        let [first, last] = [seqs.start(), seqs.end()].map(|seq| self.0.partition_point(|(last, _)| last < seq));
        let start = |place: usize| place.checked_sub(1).map_or(0, |before| self.0[before].1);
        (first..self.0.len().min(last + 1)).map(|place| (self.0[place].0, start(place)..self.0[place].1)).collect()
    }
}
