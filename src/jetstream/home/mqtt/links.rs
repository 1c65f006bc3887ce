//! The links of a store: their rounds, and the frames in both directions.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use bytes::Bytes;
use foldhash::fast::RandomState;
use prost::Message;

use super::records::{Key, LinkRecord};
use super::retained::Fetching;
use super::{SessionStore, Work};
use crate::base::clock::Tick;
use crate::jetstream::home::Context;
use crate::shard::service::Letter;
use crate::wire::mqtt::link::{
    Attachment, Delivery, Disconnect, FRAME_BYTES, FromStore, LINK_TIMEOUT_NS, Operation, ToStore,
};
use crate::wire::mqtt::pieces::{Joined, Piece, Pieces};

/// A link that is silent for so long has given up, or its server has died.
pub(super) const SILENCE_NS: i64 = LINK_TIMEOUT_NS * 3 / 2;
/// No more messages are sent to a link while it has not reported so many bytes.
const WINDOW_BYTES: u64 = 4 << 20;
/// Most sessions of silent links that are ended in a turn.
const DISCONNECTS_MAX: usize = 1000;

#[derive(Debug, Default)]
pub(super) struct Links {
    by_id: BTreeMap<u64, Link>,
    /// Those that may have something to do.
    pub(super) active: BTreeSet<u64>,
    /// Sessions whose connections are ahead of a restored volume.
    refused: Vec<u32>,
    /// None has been silent for long before this.
    review_at: Option<Tick>,
}

#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) record: LinkRecord,
    /// Those whose connections it has.
    pub(super) sessions: BTreeSet<u32>,
    heard_at: Tick,
    /// `None` until it has begun one with this leader.
    pub(super) round: Option<Box<Round>>,
}

#[derive(Debug, Default)]
pub(super) struct Round {
    number: u64,
    pieces: Pieces,
    sent_bytes: u64,
    reported_bytes: u64,
    pub(super) operations: VecDeque<Operation>,
    /// Sessions that may have something to send.
    pub(super) ready: VecDeque<u32>,
    pub(super) fetches: VecDeque<Fetching>,
    /// The next frame, about how many bytes it has, and where it has each message of the stream.
    pub(super) frame: FromStore,
    pub(super) frame_bytes: usize,
    pub(super) in_frame: HashMap<u64, u32, RandomState>,
    is_pinged: bool,
}

impl Round {
    /// Whether more messages may be sent.
    pub(super) fn has_room(&self) -> bool {
        self.sent_bytes < self.reported_bytes + WINDOW_BYTES
    }

    pub(super) fn is_frame_full(&self) -> bool {
        self.frame_bytes >= FRAME_BYTES
    }

    /// Has a connection send a PUBREL.
    pub(super) fn release(&mut self, cid: u64, number: u64, stamp: u32) {
        self.frame.deliveries.push(Delivery { cid, number, stamp, ..Delivery::default() });
        self.frame_bytes += size_of::<Delivery>();
    }
}

impl Links {
    /// A link that has spoken, or is expected to. `record` is asked if it is not known.
    pub(super) fn expect(&mut self, now: Tick, id: u64, record: impl FnOnce() -> Option<LinkRecord>) -> &mut Link {
        self.review_at.get_or_insert(now + SILENCE_NS);
        let link =
            self.by_id.entry(id).or_insert_with(|| Link { record: record().unwrap_or_default(), ..Link::default() });
        link.heard_at = now;
        link
    }

    /// Nobody has listened so far.
    pub(super) fn excuse_silence(&mut self, now: Tick) {
        self.by_id.values_mut().for_each(|link| link.heard_at = now);
    }

    pub(super) fn get_mut(&mut self, id: u64) -> Option<&mut Link> {
        self.by_id.get_mut(&id)
    }

    /// The round of a link that is going to have something to do.
    pub(super) fn activate(&mut self, id: u64) -> Option<&mut Round> {
        self.active.insert(id);
        self.round(id)
    }

    pub(super) fn round(&mut self, id: u64) -> Option<&mut Round> {
        self.by_id.get_mut(&id)?.round.as_deref_mut()
    }

    pub(super) fn deadline(&self) -> Option<Tick> {
        self.review_at
    }
}

impl SessionStore {
    pub(super) fn hear(&mut self, context: &mut Context<'_>, piece: &[u8]) {
        let Some(piece) = Piece::parse(Bytes::copy_from_slice(piece)) else { return };
        let (id, of_round) = (piece.link, piece.round);
        let link = self.links.expect(context.now.tick(), id, || None);
        if piece.number == 0 && link.round.as_ref().is_none_or(|round| round.number < of_round) {
            link.round = Some(Box::new(Round { number: of_round, ..Round::default() }));
            for number in &link.sessions {
                self.sessions
                    .get_mut(*number)
                    .into_iter()
                    .for_each(|it| (it.is_attached, it.is_ready) = (false, false));
            }
        }
        let round = link.round.as_mut().filter(|round| round.number == of_round);
        let (frame, round) = match round.map(|round| (round.pieces.join(piece), round)) {
            Some((Joined::Frame(frame), round)) => (frame, round),
            Some((Joined::Part, round)) => {
                // The link's own pings are behind the rest of the frame, which may take longer than it waits.
                round.is_pinged = true;
                self.links.activate(id);
                return;
            }
            Some((Joined::Gap, _)) | None => {
                let (end, to) = (Piece::end_of(id, of_round), self.subjects.link(id));
                let letter = Letter { payload_bytes: end.len(), ..Letter::publication(self.carrier, &to) };
                return context.out.post(&letter, |bytes| bytes.extend_from_slice(&end));
            }
        };
        let Ok(frame) = ToStore::decode(frame) else { return };
        round.reported_bytes = frame.heard_bytes;
        round.is_pinged |= frame.is_ping;
        round.operations.extend(frame.operations);
        link.record.exceptions.retain(|number, _| *number >= frame.oldest);
        let done = link.record.done;
        self.links.activate(id);
        for Attachment { cid, session, next, open_max, stamp, last_change } in frame.attachments {
            let own = self.sessions.get(session).filter(|it| it.owner == (id, cid) && it.is_connected);
            let last = next.checked_sub(1).and_then(|nth| self.sessions.stamp_of(session, nth));
            let agrees = last_change <= done && last.is_none_or(|last| last == stamp);
            if own.is_some_and(|it| agrees && it.queue.agrees_with(next, open_max)) {
                self.attach(session, next);
            } else {
                self.links.refused.extend(own.map(|_| session));
                self.displace((id, cid));
            }
        }
    }

    /// Delivers to the connection of a session from this number on.
    pub(super) fn attach(&mut self, number: u32, next: u64) {
        let session = self.sessions.get_mut(number).expect("the caller has found it");
        let (link, cid) = session.owner;
        let round = self.links.activate(link).expect("its link has spoken");
        session.is_attached = true;
        for nth in session.queue.attach(next) {
            round.release(cid, nth, self.sessions.stamp_of(number, nth).expect("it is in the queue"));
        }
        self.wake(number);
    }

    /// A session may have something to send.
    pub(super) fn wake(&mut self, number: u32) {
        if let Some(session) = self.sessions.get_mut(number).filter(|it| it.is_attached && !it.is_ready) {
            session.is_ready = true;
            self.links.activate(session.owner.0).expect("an attached session has a round").ready.push_back(number);
        }
    }

    /// Has a connection closed.
    pub(super) fn displace(&mut self, (link, cid): (u64, u64)) {
        self.links.activate(link).into_iter().for_each(|round| round.frame.displaced.push(cid));
    }
}

impl Work<'_, '_> {
    /// Sends a link what has gathered for it, when all that was decided before is committed.
    pub(super) fn send_frame(&mut self, link: u64) {
        let store = &mut *self.store;
        let Some(round) = store.links.round(link) else { return };
        let frame = std::mem::take(&mut round.frame);
        if !std::mem::take(&mut round.is_pinged) && frame == FromStore::default() {
            return;
        }
        let pieces = round.pieces.cut(link, round.number, &FromStore { store: store.id, ..frame });
        round.sent_bytes += pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
        round.frame_bytes = 0;
        round.in_frame.clear();
        let to = store.subjects.link(link);
        // What a frame says of a queue must not be taken back.
        self.record_progress();
        let (letter, pending) = (Letter::publication(self.store.carrier, &to), self.store.pending);
        for piece in pieces {
            self.writer.agenda.answers.push_message(self.context, self.of, pending, &letter, b"", &piece);
        }
    }

    /// Comes before any operation: those would hide why, and the frame that closes the connections may get lost.
    pub(super) fn disconnect_refused(&mut self) {
        for number in std::mem::take(&mut self.store.links.refused) {
            self.disconnect(number, &Disconnect { sends_will: true, expiry_s: None });
        }
    }

    /// Ends the connections of links that have been silent for long.
    pub(super) fn expire_links(&mut self) {
        let (links, now) = (&mut self.store.links, self.context.now.tick());
        if links.review_at.is_none_or(|at| now < at) {
            return;
        }
        let silent = links.by_id.iter().filter(|(_, link)| now >= link.heard_at + SILENCE_NS);
        for (id, some) in Vec::from_iter(
            silent.map(|(id, link)| (*id, Vec::from_iter(link.sessions.iter().copied().take(DISCONNECTS_MAX)))),
        ) {
            some.iter().for_each(|number| self.disconnect(*number, &Disconnect { sends_will: true, expiry_s: None }));
            if some.len() < DISCONNECTS_MAX
                && self.store.links.by_id.remove(&id).is_some_and(|link| link.record.done > 0)
            {
                self.erase(Key::Link(id));
            }
        }
        let links = &mut self.store.links;
        links.review_at = links.by_id.values().map(|link| link.heard_at + SILENCE_NS).min();
    }
}
