//! Reads the records of a store into memory, over as many turns as that takes.

use prost::Message;

use super::queue::Queue;
use super::records::{Key, LinkRecord, Progress, Receivers, SessionRecord};
use super::sessions::Session;
use super::{SessionStore, Work};
use crate::base::clock::Clock;
use crate::shard::service::Letter;
use crate::wire::mqtt::link::{Filter, Notice};

/// Most bytes of records in a turn, with [`RECORD_BYTES`] more for each.
const SLICE_BYTES: usize = 256 << 10;
const RECORD_BYTES: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Loading {
    /// The name of the last record that was read.
    last: Vec<u8>,
    /// What was recorded of queues that had messages under way. Those are read behind all sessions.
    under_way: Vec<(u32, Option<Progress>)>,
}

impl Work<'_, '_> {
    /// Reads the next slice, and tells the links after the last one. Returns whether all are read.
    pub(super) fn load(&mut self) -> bool {
        let Some(Loading { last, mut under_way }) = self.store.loading.take() else { return true };
        let mut bytes = 0;
        for (name, value) in self.notes.after(&self.context.store, self.of, &last) {
            Key::decode(name)
                .into_iter()
                .for_each(|key| self.store.take_record(self.context.now, key, value, &mut under_way));
            bytes += RECORD_BYTES + value.len();
            if bytes >= SLICE_BYTES {
                (self.store.loading, self.store.goes_on) = (Some(Loading { last: name.to_vec(), under_way }), true);
                return false;
            }
        }
        for (number, progress) in under_way {
            let queue = &mut self.store.sessions.get_mut(number).expect("it was inserted").queue;
            match progress {
                Some(progress) => queue.restore_states(&progress),
                None => queue.assume_sent(),
            }
        }
        self.store.links.excuse_silence(self.context.now.tick());
        let (notice, to) =
            (Notice { is_new_leader: true, ..Notice::default() }.encode_to_vec(), self.store.subjects.links());
        let letter = Letter { payload_bytes: notice.len(), ..Letter::publication(self.store.carrier, &to) };
        self.context.out.post(&letter, |bytes| bytes.extend_from_slice(&notice));
        true
    }
}

impl SessionStore {
    /// They come in the order of their names.
    fn take_record(&mut self, now: &Clock, key: Key<'_>, value: &[u8], under_way: &mut Vec<(u32, Option<Progress>)>) {
        let Self { sessions, links, .. } = self;
        match key {
            Key::Link(id) => _ = links.expect(now.tick(), id, || LinkRecord::decode(value).ok()),
            Key::Session(number) => {
                let Ok(record) = SessionRecord::decode(value) else { return };
                if record.disconnected_at.is_none() {
                    links.expect(now.tick(), record.link, || None).sessions.insert(number);
                    under_way.push((number, None));
                }
                sessions.insert(number, Session::new(&record, Queue::after(record.created_after)));
                sessions.schedule(now, number, &record);
            }
            Key::Progress(number) => {
                if let Some((session, progress)) = sessions.get_mut(number).zip(Progress::decode(value).ok()) {
                    session.queue.resume(&progress);
                    under_way.extend((progress.seen > 0).then_some((number, Some(progress))));
                }
            }
            Key::Filter(number, text) if sessions.get(number).is_some() => {
                Filter::decode(value).into_iter().for_each(|it| sessions.index(number, text, &it, true));
            }
            Key::Receivers(seq) => sessions.enqueue(seq, &Receivers::decode(value).unwrap_or_default()),
            Key::Unreleased(..) => sessions.unreleased += 1,
            Key::Filter(..) => {}
        }
    }
}
