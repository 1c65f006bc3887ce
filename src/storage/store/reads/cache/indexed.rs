//! What the cache holds of indexes, and of what was read by them.

use std::sync::Arc;

use bytes::Bytes;

use super::entries::{Content, Key, Kind, Queue};
use super::{Cache, DecodedRun};
use crate::storage::log::index::{Directory, Part, Slice};
use crate::storage::log::{Flaw, Position, SegmentNo, StreamId};
use crate::storage::store::reads::indexed::Selection;

/// A part of an index that was verified.
#[derive(Debug)]
pub(in crate::storage::store) enum IndexItem {
    Directory(Arc<Directory>),
    Bloom(Bytes),
    Subjects(Bytes),
    Slices(Arc<Vec<Slice>>),
}

/// With its checksum, a part of one build is not taken for that of another.
fn key_of(segment: SegmentNo, part: Part) -> Key {
    Key { segment, kind: Kind::Part, at: u64::from(part.offset) << 32 | u64::from(part.crc) }
}

impl Cache {
    /// Whether the subjects of a stream are stored as filters name them.
    pub(in crate::storage::store) fn has_plain_subjects(&self, stream: StreamId) -> bool {
        !self.accounting.contains_key(&stream)
    }

    /// The whole batches of a segment, with their offsets.
    pub(in crate::storage::store) fn batches(&self, segment: SegmentNo) -> impl Iterator<Item = (u32, &Bytes)> {
        self.entries.batches(segment)
    }

    /// The queue for what a reader in order reads at `position`.
    pub(in crate::storage::store) fn queue_for(&self, position: Position) -> Queue {
        self.entries.queue_for(position)
    }

    pub(in crate::storage::store) fn index_item(&mut self, segment: SegmentNo, part: Part) -> Option<&IndexItem> {
        let Content::Part(item) = self.entries.get(key_of(segment, part))? else { unreachable!("it is a part's key") };
        Some(item)
    }

    pub(in crate::storage::store) fn insert_index_item(&mut self, segment: SegmentNo, part: Part, item: IndexItem) {
        let decoded = match &item {
            IndexItem::Directory(directory) => directory.memory(),
            IndexItem::Bloom(_) | IndexItem::Subjects(_) => 0,
            IndexItem::Slices(slices) => size_of_val(&slices[..]),
        };
        self.entries.insert(key_of(segment, part), Content::Part(item), part.bytes as usize + decoded, Queue::Kept);
    }

    pub(in crate::storage::store) fn selection(&mut self, segment: SegmentNo, hash: u64) -> Option<Arc<Selection>> {
        match self.entries.get(Key { segment, kind: Kind::Selection, at: hash })? {
            Content::Selection(selection) => Some(Arc::clone(selection)),
            _ => unreachable!("it is a selection's key"),
        }
    }

    /// It is on probation: any filter makes another, and its parts are kept.
    pub(in crate::storage::store) fn insert_selection(
        &mut self,
        segment: SegmentNo,
        hash: u64,
        selection: Arc<Selection>,
    ) {
        let (key, bytes) = (Key { segment, kind: Kind::Selection, at: hash }, selection.memory());
        self.entries.insert(key, Content::Selection(selection), bytes, Queue::Probation);
    }

    /// The messages of the slice with this content.
    pub(in crate::storage::store) fn slice(&mut self, segment: SegmentNo, content: Part) -> Option<Arc<DecodedRun>> {
        match self.entries.get(Key { segment, kind: Kind::Slice, at: content.offset.into() })? {
            Content::Slice(run) => Some(Arc::clone(run)),
            _ => unreachable!("it is a slice's key"),
        }
    }

    /// Takes a copy of the verified content of a slice.
    pub(in crate::storage::store) fn insert_slice(
        &mut self,
        stream: StreamId,
        segment: SegmentNo,
        slice: &Slice,
        content: &[u8],
        queue: Queue,
    ) -> Result<(), Flaw> {
        let run = Arc::new(DecodedRun::of_slice(slice, segment, content, self.accounting.get(&stream))?);
        let key = Key { segment, kind: Kind::Slice, at: slice.content.offset.into() };
        self.entries.insert(key, Content::Slice(Arc::clone(&run)), 0, queue);
        self.entries.attach_run(key, stream, run);
        Ok(())
    }
}
