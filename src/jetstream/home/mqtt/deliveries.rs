//! From the queues to the links, and what clients answer.

use bytes::Bytes;
use prost::Message;

use super::Work;
use super::operations::Later;
use super::queue::{Next, State};
use super::records::Key;
use crate::storage::store::{Got, ReadError};
use crate::wire::mqtt::link::{Delivery, Outcome, Publication, QUEUED_PREFIX, queue_packet_id};

/// Most messages for one link in a turn, and for one session before the next has its turn.
const DELIVERIES_MAX: usize = 8192;
const SESSION_DELIVERIES_MAX: usize = 256;
/// The sessions of a link wait for so many reads at once.
const READS_MAX: usize = 32;
const REMOVALS_MAX: usize = 4096;

/// Why a session sends no more for now.
enum Halt {
    /// It has nothing, or its window is full.
    Idle,
    Yields,
    Reads,
}

impl Work<'_, '_> {
    /// Adds to the frames of a link what its sessions have to send.
    pub(super) fn deliver(&mut self, link: u64) {
        let (mut left, mut reading) = (DELIVERIES_MAX, Vec::new());
        while left > 0
            && reading.len() < READS_MAX
            && let Some(number) =
                self.store.links.round(link).filter(|it| it.has_room()).and_then(|it| it.ready.pop_front())
        {
            let Some(session) = self.store.sessions.get_mut(number).filter(|it| it.is_ready && it.owner.0 == link)
            else {
                continue;
            };
            session.is_ready = false;
            match self.deliver_to(link, number, &mut left) {
                Halt::Idle => {}
                Halt::Yields => self.store.wake(number),
                Halt::Reads => reading.push(number),
            }
        }
        self.store.goes_on |= left == 0;
        self.store.awaits_read |= !reading.is_empty();
        reading.into_iter().for_each(|number| self.store.wake(number));
        if left == 0 {
            self.store.links.activate(link);
        }
    }

    fn deliver_to(&mut self, link: u64, number: u32, left: &mut usize) -> Halt {
        for _ in 0..SESSION_DELIVERIES_MAX.min(*left) {
            let session = self.store.sessions.get_mut(number).expect("it is ready");
            let Some(Next { number: nth, queued, is_duplicate }) = session.queue.next(session.window as usize) else {
                return Halt::Idle;
            };
            let (cid, is_published) = (session.owner.1, queued.state == State::Queued);
            let Ok(message) = (if is_published { self.add_to_frame(link, queued.seq) } else { Ok(None) }) else {
                return Halt::Reads;
            };
            *left -= 1;
            let round = self.store.links.round(link).expect("an attached session has a round");
            let bytes = message.map_or(0, |index| round.frame.messages[index as usize].encoded_len());
            self.store.sessions.get_mut(number).expect("it is ready").queue.advance(bytes);
            if is_published && message.is_none() {
                // It has expired, or a limit of the stream has removed it. A client that has got it before keeps its id until a PUBREL.
                let may_hold_id = is_duplicate && queued.qos == 2;
                self.take_answer(
                    number,
                    queue_packet_id(nth).into(),
                    if may_hold_id { State::Received } else { State::Completed },
                );
                continue;
            }
            let (qos, stamp) =
                (queued.qos.into(), self.store.sessions.stamp_of(number, nth).expect("it is in the queue"));
            round.frame.deliveries.push(Delivery { cid, number: nth, message, qos, is_duplicate, stamp });
            round.frame_bytes += size_of::<Delivery>();
            if round.is_frame_full() {
                self.send_frame(link);
                break;
            }
        }
        Halt::Yields
    }

    /// Returns where the next frame has a message; `None` if the stream does not.
    fn add_to_frame(&mut self, link: u64, seq: u64) -> Result<Option<u32>, Later> {
        if let Some(index) = self.store.links.round(link).and_then(|round| round.in_frame.get(&seq)) {
            return Ok(Some(*index));
        }
        let fresh = self.store.fresh.get(&seq).cloned();
        let Some(message) = fresh.map_or_else(|| self.get(seq, QUEUED_PREFIX), |fresh| Ok(Some(fresh)))? else {
            return Ok(None);
        };
        let round = self.store.links.round(link).expect("an attached session has a round");
        let index = round.frame.messages.len() as u32;
        round.in_frame.insert(seq, index);
        round.frame_bytes += message.encoded_len();
        round.frame.messages.push(message);
        Ok(Some(index))
    }

    /// Reads a message whose subject begins so. `None` if it is gone, has expired or is damaged.
    pub(super) fn get(&mut self, seq: u64, prefix: &[u8]) -> Result<Option<Publication>, Later> {
        if self.context.store.stream(self.of).is_some_and(|stream| seq > stream.last_seq()) {
            return Err(Later);
        }
        let (now, mut found) = (self.context.now.time(), None);
        let got = self.context.store.get(self.of, seq, |message| {
            let subject = message.subject.strip_prefix(prefix).filter(|_| message.expires.is_none_or(|at| now < at));
            found = subject.map(|subject| {
                let parts = [subject, message.reply, message.headers, message.payload];
                let mut whole = Bytes::from(parts.concat());
                let [subject, reply, headers, payload] = parts.map(|part| whole.split_to(part.len()));
                let age_s = (now.saturating_sub(message.time) / 1_000_000_000).clamp(0, u32::MAX.into()) as u32;
                Publication { subject, reply, headers, payload, packet_id: 0, age_s }
            });
        });
        match got {
            Ok(Got::Later | Got::Unreadable(ReadError::Device(_))) => Err(Later),
            Ok(Got::Unreadable(error)) => {
                let account = &self.writer.streams[self.of].account_name;
                tracing::error!("MQTT: a message of account '{account}' is not delivered: {error}");
                // A retained one stays in the stream, and one that has left it was noted then.
                if prefix == QUEUED_PREFIX && self.context.store.stream(self.of).is_some_and(|it| it.is_live(seq)) {
                    self.context.store.note_damage_removal(self.context.now, self.of);
                }
                Ok(None)
            }
            _ => Ok(found),
        }
    }

    /// A message has got further with its client.
    pub(super) fn take_answer(&mut self, number: u32, packet_id: u32, state: State) -> Outcome {
        let sessions = &mut self.store.sessions;
        let session = sessions.get_mut(number).expect("the caller has found it");
        // Without an attachment nothing shows that the connection means this message. The next one is sent it again.
        let answered = session.is_attached.then(|| session.queue.answer(packet_id, state)).flatten();
        let (Some(nth), (link, cid)) = (answered, session.owner) else { return Outcome::Done };
        if state == State::Received {
            let stamp = sessions.stamp_of(number, nth).expect("it is in the queue");
            self.store.links.activate(link).expect("it is attached").release(cid, nth, stamp);
        }
        sessions.advance(number);
        self.store.wake(number);
        Outcome::Done
    }

    /// Records how far the sessions have got, and then removes the messages that none of them needs.
    pub(super) fn record_progress(&mut self) {
        while let Some(number) = self.store.sessions.advanced.pop_first() {
            let progress = self.store.sessions.get(number).expect("it has not ended").queue.progress();
            self.write(Key::Progress(number), Some(&progress));
        }
        let unwanted = &mut self.store.sessions.unwanted;
        let removed = Vec::from_iter(unwanted.drain(..unwanted.len().min(REMOVALS_MAX)));
        self.store.goes_on |= !unwanted.is_empty();
        for seq in removed {
            self.remove(seq);
            self.erase(Key::Receivers(seq));
        }
    }
}
