//! Answers of a protocol that wait for a commit, in one queue per stream.
//!
//! The answers about one stream leave in order, and wait for none about another stream. Only streams with waiting
//! answers have a queue. An answer is a head of the protocol's choice and a text, which is copied into the queue's buffer.

use foldhash::fast::RandomState;
use indexmap::IndexMap;

use crate::base::parts::append_parts;
use crate::storage::log::{Durable, Pending, StreamId, Waiting};

/// Empty queues that are kept for their buffers, and the bytes of text that each keeps.
const SPARE_MAX: usize = 16;
const SPARE_TEXT_BYTES: usize = 256 << 10;

/// See the module.
#[derive(Debug)]
pub(crate) struct WaitingAnswers<H> {
    queues: IndexMap<StreamId, Queue<H>, RandomState>,
    spare: Vec<Queue<H>>,
    /// Nothing leaves before this is committed.
    earliest: Option<Pending>,
}

#[derive(Debug)]
struct Queue<H> {
    /// Heads, and the lengths of their texts.
    waiting: Waiting<(H, u32)>,
    text: Vec<u8>,
    /// Bytes of `text` that are done with.
    used: usize,
}

impl<H> Default for WaitingAnswers<H> {
    fn default() -> Self {
        Self { queues: IndexMap::default(), spare: Vec::new(), earliest: None }
    }
}

impl<H> WaitingAnswers<H> {
    /// Keeps an answer about a stream until `pending` is committed. Its text is `parts`, one after the other.
    #[inline]
    pub(crate) fn push<const N: usize>(&mut self, of: StreamId, pending: Pending, head: H, parts: [&[u8]; N]) {
        self.earliest = Some(self.earliest.map_or(pending, |earliest| earliest.min(pending)));
        let queue = match self.queues.last_mut() {
            Some((last, queue)) if *last == of => queue,
            _ => self.queues.entry(of).or_insert_with(|| self.spare.pop().unwrap_or_else(Queue::new)),
        };
        let before = queue.text.len();
        append_parts(&mut queue.text, parts);
        queue.waiting.push(pending, (head, (queue.text.len() - before) as u32));
    }

    /// Hands the answers that `proof` covers to `send`. It costs nothing if there are none.
    #[inline]
    pub(crate) fn release(&mut self, proof: &Durable, send: impl FnMut(H, &[u8])) {
        self.release_unless(proof, |_| false, send);
    }

    /// The same, but for the answers about streams that are held back.
    #[inline]
    pub(crate) fn release_unless(
        &mut self,
        proof: &Durable,
        is_held: impl Fn(StreamId) -> bool,
        send: impl FnMut(H, &[u8]),
    ) {
        if !self.earliest.is_some_and(|earliest| proof.covers(earliest)) {
            return;
        }
        self.release_each(|of| (!is_held(of)).then_some(*proof), send);
        self.earliest = self.firsts().map(|(_, pending)| pending).min();
    }

    /// The same where each stream has a proof of its own. It visits every stream with waiting answers.
    pub(crate) fn release_each(
        &mut self,
        proof_of: impl Fn(StreamId) -> Option<Durable>,
        mut send: impl FnMut(H, &[u8]),
    ) {
        self.queues.retain(|of, queue| {
            if let Some(proof) = proof_of(*of) {
                queue.release(&proof, &mut send);
            }
            let is_waiting = !queue.waiting.is_empty();
            if !is_waiting && self.spare.len() < SPARE_MAX {
                self.spare.push(std::mem::replace(queue, Queue::new()));
            }
            is_waiting
        });
    }

    /// Each stream with waiting answers, and what the first of them waits for.
    pub(crate) fn firsts(&self) -> impl Iterator<Item = (StreamId, Pending)> {
        self.queues.iter().filter_map(|(of, queue)| Some((*of, queue.waiting.first()?)))
    }

    /// Drops the answers about a stream.
    pub(crate) fn abandon(&mut self, of: StreamId) {
        self.queues.swap_remove(&of);
    }

    /// Takes the answers about a stream out without a proof, so that refusals can be sent in their place.
    pub(crate) fn withdraw(&mut self, of: StreamId, mut take: impl FnMut(H, &[u8])) {
        let Some(Queue { mut waiting, text, mut used }) = self.queues.swap_remove(&of) else { return };
        for (head, bytes) in waiting.abandon() {
            take(head, &text[used..][..bytes as usize]);
            used += bytes as usize;
        }
    }

    /// Gives back memory that only work needs.
    pub(crate) fn rest(&mut self) {
        self.queues.shrink_to_fit();
        self.spare = Vec::new();
    }
}

impl<H> Queue<H> {
    fn new() -> Self {
        Self { waiting: Waiting::default(), text: Vec::new(), used: 0 }
    }

    fn release(&mut self, proof: &Durable, send: &mut impl FnMut(H, &[u8])) {
        for (head, bytes) in self.waiting.release(proof) {
            send(head, &self.text[self.used..][..bytes as usize]);
            self.used += bytes as usize;
        }
        if self.waiting.is_empty() {
            // Else clients would get the answers of others.
            assert_eq!(self.used, self.text.len(), "each answer that waits has its text");
            self.text.clear();
            self.text.shrink_to(SPARE_TEXT_BYTES);
            self.used = 0;
        } else if self.used > self.text.len() / 2 {
            self.text.drain(..std::mem::take(&mut self.used));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn released(answers: &mut WaitingAnswers<u64>, proven: u64) -> Vec<u64> {
        let mut numbers = Vec::new();
        answers.release(&Durable::of_nth(proven), |number, text| {
            assert_eq!(text, format!("reply{number}").as_bytes());
            numbers.push(number);
        });
        numbers
    }

    fn push(answers: &mut WaitingAnswers<u64>, stream: u64, pending: u64, number: u64) {
        let of = StreamId::new(stream).unwrap();
        answers.push(of, Pending::nth(pending), number, [b"reply", number.to_string().as_bytes()]);
    }

    #[test]
    fn answers_come_in_order_and_keep_their_texts_apart() {
        let mut answers = WaitingAnswers::default();
        (0..100).for_each(|number| push(&mut answers, 1, number / 10 + 1, number));
        for (proven, expected) in [(0, 0..0), (3, 0..30), (3, 0..0), (7, 30..70), (10, 70..100)] {
            assert_eq!(released(&mut answers, proven), Vec::from_iter(expected));
        }
        assert!(answers.queues.is_empty());
    }

    #[test]
    fn an_answer_waits_for_its_own_stream_only() {
        let mut answers = WaitingAnswers::default();
        for (number, (stream, pending)) in (0..).zip([(1, 9), (2, 1), (1, 1), (3, 2), (2, 2)]) {
            push(&mut answers, stream, pending, number);
        }
        assert_eq!([1, 2, 9].map(|proven| released(&mut answers, proven)), [vec![1], vec![4, 3], vec![0, 2]]);
    }
}
