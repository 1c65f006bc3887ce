//! Reads all that a point has: its items, then its messages. Objects are fetched ahead, and each is checked.

use std::collections::VecDeque;
use std::rc::Rc;

use tokio::task::{JoinHandle, spawn_local};

use super::archive::Archive;
use super::catalog::Found;
use super::export::{read_item, read_message};
use super::point::Object;
use super::{Error, Result};
use crate::storage::log::Message;
use crate::storage::log::format::varint::Reader;
use crate::storage::shared::Item;

/// What is fetched ahead: at most so many objects, and no further one beyond so many bytes.
const AHEAD_OBJECTS: usize = 16;
const AHEAD_BYTES: u64 = 64 << 20;
/// What is handed over at a time. The copies that are made of so much stay in the processor's cache.
const PIECE_BYTES: usize = 256 << 10;

pub(crate) enum Entry<'a> {
    Item(Item<&'a [u8]>),
    Message(Message<'a>),
}

/// See the module.
pub(crate) struct Contents<'a> {
    archive: &'a Rc<Archive>,
    found: &'a Found,
    objects: Vec<Object>,
    /// How many of them are read, and the requests for the next ones.
    done: usize,
    ahead: VecDeque<JoinHandle<Result<Vec<u8>>>>,
    /// The content of the last one that is read, and how much of it is handed over.
    content: Vec<u8>,
    taken: usize,
    messages: u64,
    /// That of the last one. The objects of chunks may overlap.
    last_seq: u64,
}

impl<'a> Contents<'a> {
    pub(crate) fn new(archive: &'a Rc<Archive>, found: &'a Found) -> Self {
        let objects = found.point.objects().copied().collect();
        let (ahead, content) = Default::default();
        Self { archive, found, objects, done: 0, ahead, content, taken: 0, messages: 0, last_seq: 0 }
    }

    /// What all calls of [`Contents::next`] return together.
    pub(crate) fn bytes(found: &Found) -> u64 {
        found.point.objects().map(|object| object.bytes).sum()
    }

    /// Hands the next entries to `take`, and returns their size; `None` at the end. It may be cancelled and called again.
    pub(crate) async fn next(&mut self, mut take: impl FnMut(Entry<'_>)) -> Result<Option<u64>> {
        let Found { folder, point, live, .. } = self.found;
        if self.taken == self.content.len() {
            self.fetch_ahead();
            let Some(next) = self.ahead.front_mut() else {
                let lacking = || Error::Missing(format!("a message of {folder}"));
                return if self.messages == live.messages() { Ok(None) } else { Err(lacking()) };
            };
            let content = next.await.expect("no request is aborted while it is awaited");
            self.ahead.pop_front();
            self.done += 1;
            (self.content, self.taken) = (content?, 0);
        }
        let (object, is_part) = (self.objects[self.done - 1], self.done <= point.parts.len());
        let (rest, damaged) = (&self.content[self.taken..], |_| Error::Damaged(folder.data(object.name())));
        let mut reader = Reader::new(rest);
        while reader.rest().len() > rest.len().saturating_sub(PIECE_BYTES) {
            if is_part {
                take(Entry::Item(read_item(&mut reader).map_err(damaged)?));
            } else if let Some(message) = Some(read_message(&mut reader).map_err(damaged)?)
                .filter(|it| it.seq > self.last_seq && live.contains(it.seq))
            {
                (self.messages, self.last_seq) = (self.messages + 1, message.seq);
                take(Entry::Message(message));
            }
        }
        let bytes = rest.len() - reader.rest().len();
        self.taken += bytes;
        Ok(Some(bytes as u64))
    }

    fn fetch_ahead(&mut self) {
        let mut bytes = 0;
        for (nth, &object) in self.objects[self.done..].iter().take(AHEAD_OBJECTS).enumerate() {
            if bytes >= AHEAD_BYTES {
                break;
            }
            bytes += object.bytes;
            if nth == self.ahead.len() {
                let (archive, folder) = (self.archive.clone(), self.found.folder.clone());
                self.ahead.push_back(spawn_local(async move { archive.data(&folder, &object).await }));
            }
        }
    }
}

impl Drop for Contents<'_> {
    fn drop(&mut self) {
        self.ahead.iter().for_each(JoinHandle::abort);
    }
}
