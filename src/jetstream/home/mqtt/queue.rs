//! The messages of one session, and how far each has got.

use std::collections::VecDeque;

use super::records::Progress;
use crate::wire::mqtt::link::{QUEUE_IDS, queue_packet_id};

/// No message is sent that is so far behind the oldest one that is not completed. A late answer then names no other message.
const SPAN_MAX: usize = QUEUE_IDS as usize / 2;
/// No more is sent while so many bytes are not completed.
const OPEN_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum State {
    /// It is to be published.
    Queued = 0,
    /// The client has sent PUBREC: it is to be released.
    Received = 1,
    Completed = 2,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Queued {
    pub(super) seq: u64,
    pub(super) qos: u8,
    pub(super) state: State,
    /// Once it is sent.
    bytes: u32,
}

/// The next message to be sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Next {
    pub(super) number: u64,
    pub(super) queued: Queued,
    pub(super) is_duplicate: bool,
}

/// Messages are numbered from the creation of their session on.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The number of the first entry, and that in the stream of the one before.
    floor: u64,
    floor_seq: u64,
    entries: VecDeque<Queued>,
    /// How many of them the present connection has been sent, and how many any may have.
    sent: usize,
    seen: usize,
    /// Of those that are sent and not completed.
    open: usize,
    open_bytes: u64,
}

impl Queue {
    pub(super) fn after(floor_seq: u64) -> Self {
        Self { floor_seq, ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns `false` if the message is done with, or older than the session.
    pub(super) fn push(&mut self, seq: u64, qos: u8) -> bool {
        let is_new = seq > self.entries.back().map_or(self.floor_seq, |last| last.seq);
        self.entries.extend(is_new.then_some(Queued { seq, qos, state: State::Queued, bytes: 0 }));
        is_new
    }

    pub(super) fn seqs(&self) -> impl Iterator<Item = u64> {
        self.entries.iter().map(|entry| entry.seq)
    }

    /// Where the stream has the message with this number, while that is in the queue.
    pub(super) fn seq_of(&self, number: u64) -> Option<u64> {
        self.entries.get(number.checked_sub(self.floor)? as usize).map(|entry| entry.seq)
    }

    /// Whether a connection can have got the messages below this number, and have no more open. If not, a volume was restored under it.
    pub(super) fn agrees_with(&self, next: u64, open_max: u64) -> bool {
        let sent = next.saturating_sub(self.floor) as usize;
        sent <= self.len()
            && self.entries.range(..sent).filter(|it| it.state != State::Completed).count() as u64 <= open_max
    }

    /// A connection goes on that has got the messages below this number. Returns the numbers of those that it is to release.
    pub(super) fn attach(&mut self, next: u64) -> Vec<u64> {
        self.sent = (next.saturating_sub(self.floor) as usize).min(self.entries.len());
        self.seen = self.seen.max(self.sent);
        let open =
            || (self.floor..).zip(self.entries.range(..self.sent)).filter(|(_, it)| it.state != State::Completed);
        (self.open, self.open_bytes) = (open().count(), open().map(|(_, it)| u64::from(it.bytes)).sum());
        open().filter(|(_, it)| it.state == State::Received).map(|(number, _)| number).collect()
    }

    /// What is to be sent, if fewer than `window` are open.
    pub(super) fn next(&mut self, window: usize) -> Option<Next> {
        while self.entries.get(self.sent)?.state == State::Completed {
            self.sent += 1;
        }
        let has_room = self.open < window && self.open_bytes < OPEN_BYTES_MAX && self.sent < SPAN_MAX;
        let (number, is_duplicate) = (self.floor + self.sent as u64, self.sent < self.seen);
        has_room.then(|| Next { number, queued: self.entries[self.sent], is_duplicate })
    }

    /// That is sent, with so many bytes.
    pub(super) fn advance(&mut self, bytes: usize) {
        self.entries[self.sent].bytes = bytes as u32;
        (self.sent, self.open, self.open_bytes) = (self.sent + 1, self.open + 1, self.open_bytes + bytes as u64);
        self.seen = self.seen.max(self.sent);
    }

    /// Takes an answer of the client. Returns the number of its message, unless that was not sent or is completed.
    pub(super) fn answer(&mut self, packet_id: u32, state: State) -> Option<u64> {
        let index = (packet_id.wrapping_sub(queue_packet_id(self.floor).into()) % u32::from(QUEUE_IDS)) as usize;
        let entry = self.entries.get_mut(index).filter(|entry| index < self.seen && entry.state != State::Completed)?;
        entry.state = state;
        if state == State::Completed && index < self.sent {
            (self.open, self.open_bytes) = (self.open - 1, self.open_bytes - u64::from(entry.bytes));
        }
        Some(self.floor + index as u64)
    }

    /// Completes the oldest message that waits, if it `is_gone` and no client can be holding its packet id. Returns whether it does.
    pub(super) fn skip_first(&mut self, is_gone: impl FnOnce(u64) -> bool) -> bool {
        let (sent, seen) = (self.sent, self.seen);
        let first = self.entries.front_mut().filter(|it| sent == 0 && (seen == 0 || it.qos == 1) && is_gone(it.seq));
        first.map(|first| first.state = State::Completed).is_some()
    }

    /// Drops the first message if it is completed, and returns its number in the stream.
    pub(super) fn pop_completed(&mut self) -> Option<u64> {
        self.floor_seq = self.entries.front().filter(|first| first.state == State::Completed)?.seq;
        self.entries.pop_front();
        (self.floor, self.sent, self.seen) = (self.floor + 1, self.sent.saturating_sub(1), self.seen.saturating_sub(1));
        if self.entries.is_empty() && self.entries.capacity() > 8 {
            self.entries = VecDeque::new();
        }
        Some(self.floor_seq)
    }

    pub(super) fn progress(&self) -> Progress {
        let seen = self.entries.range(..self.seen);
        let count = seen.clone().rposition(|entry| entry.state != State::Queued).map_or(0, |last| last + 1);
        let states = seen.take(count).map(|entry| entry.state as u8).collect();
        Progress { floor: self.floor, floor_seq: self.floor_seq, states, seen: self.seen as u32 }
    }

    /// Comes before the messages, and [`Queue::restore_states`] after them.
    pub(super) fn resume(&mut self, progress: &Progress) {
        (self.floor, self.floor_seq) = (progress.floor, progress.floor_seq);
    }

    pub(super) fn restore_states(&mut self, progress: &Progress) {
        for (entry, state) in self.entries.iter_mut().zip(&progress.states) {
            let known = [State::Received, State::Completed].into_iter().find(|known| *known as u8 == *state);
            entry.state = known.unwrap_or(State::Queued);
        }
        self.seen = self.seen.max(progress.seen as usize).min(self.entries.len());
    }

    /// An earlier leader may have sent any of the messages.
    pub(super) fn assume_sent(&mut self) {
        self.seen = self.entries.len().min(SPAN_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(queue: &mut Queue, window: usize) -> Vec<(u64, State, bool)> {
        let send = || queue.next(window).inspect(|_| queue.advance(10));
        std::iter::from_fn(send).map(|next| (next.number, next.queued.state, next.is_duplicate)).collect()
    }

    #[test]
    fn another_leader_goes_on_with_the_same_numbers_across_the_end_of_the_packet_ids() {
        let first = u64::from(QUEUE_IDS) - 2;
        let id = |offset| queue_packet_id(first + offset).into();
        let mut queue = Queue { floor: first, ..Queue::after(9) };
        assert_eq!([9, 10, 11, 12, 13, 14].map(|seq| queue.push(seq, 2)), [false, true, true, true, true, true]);
        assert_eq!(sent(&mut queue, 4).len(), 4);
        assert_eq!(queue.answer(id(4), State::Completed), None);
        for (offset, state) in [(0, State::Completed), (2, State::Completed), (3, State::Received)] {
            assert_eq!(queue.answer(id(offset), state), Some(first + offset));
        }
        assert_eq!([queue.pop_completed(), queue.pop_completed()], [Some(10), None]);
        assert_eq!(queue.answer(id(0), State::Completed), None);

        let (progress, mut next) = (queue.progress(), Queue::after(9));
        next.resume(&progress);
        (10..15).for_each(|seq| _ = next.push(seq, 2));
        next.restore_states(&progress);
        let again =
            [(first + 1, State::Queued, true), (first + 3, State::Received, true), (first + 4, State::Queued, false)];
        assert_eq!(sent(&mut next, 9), again);
        let claims = [(first + 4, 2), (first + 4, 1), (first + 6, 9)];
        assert_eq!(claims.map(|(got, open_max)| next.agrees_with(got, open_max)), [true, false, false]);
        assert_eq!((next.attach(first + 4), sent(&mut next, 2)), (vec![first + 3], vec![]));
    }
}
