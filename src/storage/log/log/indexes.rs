//! What the [indexes of segments](crate::storage::log::index) need of the log. The store decides on them.

use super::Log;
use crate::storage::log::ids::{SegmentNo, Slot};
use crate::storage::log::index::{Header, Source};
use crate::storage::log::request::{IndexTask, Request, RequestId};

impl Log {
    /// Asks for something to be done with the index file of a slot. The outcome is not for the log.
    pub(crate) fn ask_index(&mut self, slot: Slot, task: IndexTask, requests: &mut Vec<Request>) -> RequestId {
        let id = self.request_ids.issue();
        requests.push(Request::Index { id, slot, task });
        id
    }

    /// What an index of a segment is built from; `None` if the segment is about to go.
    pub(crate) fn index_source(&self, no: SegmentNo) -> Option<Source> {
        let segment = self.segments.in_use.get(&no).filter(|it| !it.erase && !self.retired.contains(no))?;
        let (store_tag, end, is_sealed) = (self.store.tag(), segment.end, segment.sealed);
        Some(Source { log: self.id, store_tag, segment: no, end, is_sealed, batches: Vec::new() })
    }

    pub(crate) fn parse_index_header(&self, segment: SegmentNo, file: &[u8]) -> Option<Header> {
        Header::parse(file, self.store.tag(), self.id, segment)
    }

    /// The index files have so many bytes together. They count against the log's limit.
    pub(crate) fn set_index_bytes(&mut self, bytes: u64) {
        self.segments.index_bytes = bytes;
    }
}
