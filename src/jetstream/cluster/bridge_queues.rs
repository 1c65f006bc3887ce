//! Shares the link to another server among the accounts whose requests and answers are [bridged](super::bridge).
//!
//! The meta group uses that link too, and it may be slow. So each [`Lane`] has a window, and its messages go in pieces.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::messages::Message;
use super::peers::Peers;
use crate::base::server_id::ServerId;
use crate::shard::service::Outbox;

/// What a lane may have in flight to one server: half of what a tunnel takes.
const WINDOW_BYTES: usize = 128 << 10;
const PIECE_BYTES: usize = 16 << 10;
/// What a piece counts for beside its text. Both sides count alike, whatever their versions.
const FRAME_BYTES: usize = 64;

/// The messages of one kind and account. They keep their order, and do not wait for those of other lanes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Lane {
    pub(super) account: String,
    pub(super) kind: LaneKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum LaneKind {
    Requests,
    SmallAnswers,
    LargeAnswers,
}

/// One lane between this server and another.
#[derive(Debug, Default)]
pub(super) struct BridgeQueue {
    waiting: VecDeque<String>,
    /// How much of the first one has been sent.
    sent_bytes: usize,
    waiting_bytes: usize,
    unconfirmed_bytes: usize,
    /// The beginning of a message from there.
    received: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum BridgeFrame {
    /// `offset` is its place in the message.
    Piece { offset: usize, text: String, is_last: bool },
    /// Back to who has sent a piece, which has counted for so much.
    Received(usize),
}

impl BridgeQueue {
    fn push(&mut self, message: String) {
        self.waiting_bytes += message.len();
        self.waiting.push_back(message);
    }

    /// `None` if nothing waits, or the window is full.
    fn next_piece(&mut self) -> Option<BridgeFrame> {
        let message = self.waiting.front().filter(|_| self.unconfirmed_bytes < WINDOW_BYTES)?;
        let offset = self.sent_bytes;
        let end = (offset..=offset + PIECE_BYTES).rfind(|end| message.is_char_boundary(*end))?;
        let (text, is_last) = (message[offset..end].to_owned(), end == message.len());
        self.sent_bytes = if is_last { 0 } else { end };
        self.waiting_bytes -= text.len();
        self.unconfirmed_bytes += FRAME_BYTES + text.len();
        if is_last {
            self.waiting.pop_front();
        }
        Some(BridgeFrame::Piece { offset, text, is_last })
    }

    /// Returns the message that a piece completes. One whose beginning was lost with a link is dropped.
    fn receive(&mut self, offset: usize, text: &str, is_last: bool) -> Option<String> {
        if offset != self.received.len() {
            self.received.clear();
        }
        (offset == self.received.len()).then(|| self.received.push_str(text))?;
        is_last.then(|| std::mem::take(&mut self.received))
    }

    fn is_idle(&self) -> bool {
        self.unconfirmed_bytes == 0 && self.received.is_empty()
    }
}

impl Peers {
    pub(super) fn queued_bytes(&self, to: ServerId, lane: &Lane) -> usize {
        self.member(to).and_then(|peer| peer.bridge_queues.get(lane)).map_or(0, |queue| queue.waiting_bytes)
    }

    pub(super) fn enqueue(&mut self, to: ServerId, lane: &Lane, message: String, out: &mut Outbox) {
        self.change_queue(to, lane, out, |queue| queue.push(message));
    }

    /// Returns the message that the frame completes.
    pub(super) fn take_frame(
        &mut self,
        from: ServerId,
        lane: &Lane,
        frame: BridgeFrame,
        out: &mut Outbox,
    ) -> Option<String> {
        if let BridgeFrame::Piece { text, .. } = &frame {
            let received = BridgeFrame::Received(FRAME_BYTES + text.len());
            self.send(from, &Message::Bridge(lane.clone(), received), out);
        }
        self.change_queue(from, lane, out, |queue| match frame {
            BridgeFrame::Piece { offset, text, is_last } => queue.receive(offset, &text, is_last),
            BridgeFrame::Received(bytes) => {
                queue.unconfirmed_bytes = queue.unconfirmed_bytes.saturating_sub(bytes);
                None
            }
        })
    }

    /// Then sends what the window allows.
    fn change_queue<T>(
        &mut self,
        peer: ServerId,
        lane: &Lane,
        out: &mut Outbox,
        change: impl FnOnce(&mut BridgeQueue) -> T,
    ) -> T {
        let mut queue = self.entry(peer).bridge_queues.remove(lane).unwrap_or_default();
        let result = change(&mut queue);
        while let Some(piece) = queue.next_piece() {
            self.send(peer, &Message::Bridge(lane.clone(), piece), out);
        }
        self.entry(peer).bridge_queues.extend((!queue.is_idle()).then(|| (lane.clone(), queue)));
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_message_stays_within_the_window_and_arrives_whole_or_not_at_all() {
        let (mut sender, mut receiver) = (BridgeQueue::default(), BridgeQueue::default());
        let large = "€".repeat(WINDOW_BYTES);
        [&large, &large, "small"].into_iter().for_each(|message| sender.push(message.to_owned()));
        sender.next_piece().expect("this piece is lost");
        let mut messages = Vec::new();
        while sender.waiting_bytes > 0 {
            while let Some(BridgeFrame::Piece { offset, text, is_last }) = sender.next_piece() {
                messages.extend(receiver.receive(offset, &text, is_last));
            }
            assert!(std::mem::take(&mut sender.unconfirmed_bytes) < WINDOW_BYTES + PIECE_BYTES + FRAME_BYTES);
        }
        assert!(messages == [&large, "small"] && receiver.is_idle());
    }
}
