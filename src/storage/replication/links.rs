//! The other servers as one log sees them: whether they live, and what waits to be sent to them.
//!
//! **Liveness** is kept for each log of another server that has been heard from, an *endpoint*, and not for each group.
//! Endpoints send each other a pulse every 250 ms; any frame counts as one. So the cost of watching does not grow with
//! the number of groups, and these may sleep. An endpoint is lost when its link closes, after a second of silence, and
//! when it speaks with another boot id. Silence is not held against anybody while this log itself is late, as their
//! frames may be waiting to be read.
//!
//! **Sending.** Votes, heartbeats and responses leave in the turn that has made them. Entries and chunks wait in a
//! queue while the link has a backlog, so they never delay the others by much, and leave in pieces if they are large.
//! The queue shares their bytes with the log. When it is full, appends are refused and their follower is paused.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Transport;
use super::frame::{self, Fitness, Sender};
use super::message::{Address, Body, Data, Message};
use super::timing::{EXCUSE_NS_MAX, PULSE_NS, SILENCE_NS, next_multiple};
use crate::base::clock::Tick;
use crate::base::server_id::ServerId;
use crate::storage::log::LogId;

/// The longest message: an entry with the largest atomic batch, and room for its records.
const MESSAGE_BYTES_MAX: usize = 192 << 20;
/// Nothing is added to a frame of this size. With one more item it stays below 1 MiB.
const FRAME_BYTES: usize = 512 << 10;
/// Longer messages are cut into pieces of this size.
pub(super) const PIECE_BYTES_MAX: usize = 384 << 10;
/// The queue of a link waits while so many bytes have not left.
const BACKLOG_BYTES_MAX: usize = 2 << 20;
/// A queue takes no appends beyond this. A message counts as one piece at most, so a large one shuts out no others.
const QUEUE_BYTES_MAX: usize = 32 << 20;
/// Most logs of one server.
const ENDPOINTS_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct Links {
    sender: Sender,
    links: Vec<Link>,
    piece_bytes: usize,
    /// When pulses are sent and silence is looked for; `None` while there is nobody to watch.
    pulse_at: Option<Tick>,
    excused_until: Tick,
    changes: Vec<Change>,
}

/// Something that groups with a member on this server must hear of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) server: ServerId,
    /// `None` for all of its logs.
    pub(super) log: Option<LogId>,
    pub(super) kind: ChangeKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChangeKind {
    Lost,
    /// Frames may have been lost until now.
    Found,
    /// It has another [`Fitness`].
    Fitness,
}

#[derive(Debug)]
struct Link {
    server: ServerId,
    is_up: bool,
    endpoints: Vec<Endpoint>,
    /// Items that leave in this turn, and where frames of them end.
    urgent: Vec<u8>,
    urgent_ends: Vec<usize>,
    queue: VecDeque<Queued>,
    queue_bytes: usize,
}

#[derive(Debug)]
struct Endpoint {
    sender: Sender,
    heard: Tick,
    is_lost: bool,
    /// The pieces so far of a message.
    pieces: Vec<u8>,
}

#[derive(Debug)]
struct Queued {
    place: u64,
    head: Vec<u8>,
    data: Data,
    bytes: usize,
    /// So many of them have left in pieces.
    sent: usize,
}

/// A message was dropped.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dropped;

impl Links {
    pub(super) fn new(log: LogId, boot: u64, piece_bytes: usize) -> Self {
        Self {
            sender: Sender { log, boot, fitness: Fitness::Fit },
            links: Vec::new(),
            piece_bytes: piece_bytes.clamp(1, PIECE_BYTES_MAX),
            pulse_at: None,
            excused_until: Tick::MIN,
            changes: Vec::new(),
        }
    }

    pub(super) fn boot(&self) -> u64 {
        self.sender.boot
    }

    /// That of this log.
    pub(super) fn fitness(&self) -> Fitness {
        self.sender.fitness
    }

    pub(super) fn set_fitness(&mut self, fitness: Fitness) {
        self.sender.fitness = fitness;
        self.links.iter_mut().for_each(Link::pulse);
    }

    /// Before this, nobody's silence means anything.
    pub(super) fn excused_until(&self) -> Tick {
        self.excused_until
    }

    pub(super) fn take_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    /// Whether messages can go to a server and come back. `log` is that of its replica, if that has ever spoken.
    pub(super) fn is_reachable(&self, server: ServerId, log: Option<LogId>) -> bool {
        self.link(server).is_some_and(|link| link.is_up && link.endpoint(log).is_none_or(|endpoint| !endpoint.is_lost))
    }

    pub(super) fn fitness_of(&self, server: ServerId, log: Option<LogId>) -> Fitness {
        self.link(server).and_then(|link| link.endpoint(log)).map_or(Fitness::Unfit, |endpoint| endpoint.sender.fitness)
    }

    pub(super) fn last_heard(&self, server: ServerId) -> Option<Tick> {
        self.link(server)?.endpoints.iter().map(|endpoint| endpoint.heard).max()
    }

    /// Whether entries or chunks wait for the link to a server.
    pub(super) fn is_busy(&self, server: ServerId) -> bool {
        self.link(server).is_some_and(|link| !link.queue.is_empty())
    }

    pub(super) fn set_up(&mut self, server: ServerId, is_up: bool) {
        let link = link_mut(&mut self.links, server);
        link.is_up = is_up;
        if is_up {
            link.pulse();
        } else {
            *link = Link { endpoints: std::mem::take(&mut link.endpoints), ..Link::new(server) };
            link.endpoints.iter_mut().for_each(Endpoint::lose);
        }
        self.changes.push(Change { server, log: None, kind: if is_up { ChangeKind::Found } else { ChangeKind::Lost } });
    }

    /// A frame has come.
    pub(super) fn hear(&mut self, now: Tick, server: ServerId, sender: Sender) {
        let link = link_mut(&mut self.links, server);
        let mut tell = |kind| self.changes.push(Change { server, log: Some(sender.log), kind });
        let Some(endpoint) = link.endpoints.iter_mut().find(|endpoint| endpoint.sender.log == sender.log) else {
            if link.endpoints.len() < ENDPOINTS_MAX {
                link.endpoints.push(Endpoint { sender, heard: now, is_lost: false, pieces: Vec::new() });
            }
            return;
        };
        if endpoint.sender.boot != sender.boot && !endpoint.is_lost {
            endpoint.lose();
            tell(ChangeKind::Lost);
        }
        if endpoint.is_lost {
            tell(ChangeKind::Found);
        } else if sender.fitness != endpoint.sender.fitness {
            tell(ChangeKind::Fitness);
        }
        (endpoint.sender, endpoint.heard, endpoint.is_lost) = (sender, now, false);
    }

    /// Takes a piece; returns the message that it completes. A message with a gap is dropped.
    pub(super) fn assemble(
        &mut self,
        (server, log): (ServerId, LogId),
        (total, offset): (usize, usize),
        bytes: &[u8],
    ) -> Option<Bytes> {
        let endpoints = &mut link_mut(&mut self.links, server).endpoints;
        let pieces = &mut endpoints.iter_mut().find(|endpoint| endpoint.sender.log == log)?.pieces;
        if offset == 0 {
            pieces.clear();
        }
        if offset != pieces.len() || offset + bytes.len() > total || total > MESSAGE_BYTES_MAX {
            *pieces = Vec::new();
            return None;
        }
        pieces.extend_from_slice(bytes);
        (pieces.len() == total).then(|| std::mem::take(pieces).into_boxed_slice().into())
    }

    pub(super) fn send(&mut self, to: ServerId, address: Address, message: Message) -> Result<(), Dropped> {
        let place = address.group.place;
        let link = self.links.iter_mut().find(|link| link.server == to && link.is_up).ok_or(Dropped)?;
        if !message.is_bulk() {
            if link.urgent.len() - link.urgent_ends.last().unwrap_or(&0) >= FRAME_BYTES {
                link.urgent_ends.push(link.urgent.len());
            }
            frame::put_message(&mut link.urgent, place, |out| drop(message.encode(address, out)));
            return Ok(());
        }
        if link.queue_bytes >= QUEUE_BYTES_MAX
            && matches!(message.body, Body::Append { .. } | Body::Stranded { .. } | Body::Repair(..))
        {
            return Err(Dropped);
        }
        let mut head = Vec::with_capacity(48);
        let data = message.encode(address, &mut head);
        let bytes = head.len() + data.iter().map(Bytes::len).sum::<usize>();
        let queued = Queued { place, head, data, bytes, sent: 0 };
        link.queue_bytes += queued.weight();
        link.queue.push_back(queued);
        Ok(())
    }

    /// Sends pulses and looks for silence, if it is time. A log without groups does neither.
    pub(super) fn watch(&mut self, now: Tick, has_groups: bool) {
        match self.pulse_at {
            Some(due) if now < due => return,
            Some(due) if now - due > PULSE_NS => {
                self.excused_until = self.excused_until.max(now + (now - due).saturating_mul(2).min(EXCUSE_NS_MAX));
            }
            _ => {}
        }
        let is_watched = |link: &Link| link.endpoints.iter().any(|endpoint| link.is_up || !endpoint.is_lost);
        self.pulse_at = (has_groups && self.links.iter().any(is_watched)).then(|| next_multiple(now, PULSE_NS));
        if self.pulse_at.is_none() {
            return;
        }
        for link in &mut self.links {
            link.pulse();
            let is_silent = |heard| now - heard >= SILENCE_NS && now >= self.excused_until;
            for endpoint in link.endpoints.iter_mut().filter(|endpoint| !endpoint.is_lost && is_silent(endpoint.heard))
            {
                endpoint.is_lost = true;
                let log = Some(endpoint.sender.log);
                self.changes.push(Change { server: link.server, log, kind: ChangeKind::Lost });
            }
        }
    }

    pub(super) fn deadline(&self) -> Option<Tick> {
        self.pulse_at
    }

    /// Sends what may leave. Returns whether more may in the next turn, unless the backlog has grown.
    pub(super) fn flush(&mut self, transport: &mut impl Transport) -> bool {
        let mut goes_on = false;
        for link in self.links.iter_mut().filter(|link| !link.urgent.is_empty() || !link.queue.is_empty()) {
            let room = BACKLOG_BYTES_MAX.saturating_sub(transport.backlog(link.server));
            link.flush(self.sender, room, self.piece_bytes, transport);
            goes_on |= room > 0 && !link.queue.is_empty();
        }
        goes_on
    }

    /// Gives back the memory of buffers.
    pub(super) fn rest(&mut self) {
        for link in &mut self.links {
            link.urgent.shrink_to(1024);
            link.queue.shrink_to_fit();
        }
    }

    fn link(&self, server: ServerId) -> Option<&Link> {
        self.links.iter().find(|link| link.server == server)
    }
}

fn link_mut(links: &mut Vec<Link>, server: ServerId) -> &mut Link {
    let at = links.iter().position(|link| link.server == server).unwrap_or_else(|| {
        links.push(Link::new(server));
        links.len() - 1
    });
    &mut links[at]
}

impl Link {
    fn new(server: ServerId) -> Self {
        Self {
            server,
            is_up: false,
            endpoints: Vec::new(),
            urgent: Vec::new(),
            urgent_ends: Vec::new(),
            queue: VecDeque::new(),
            queue_bytes: 0,
        }
    }

    fn endpoint(&self, log: Option<LogId>) -> Option<&Endpoint> {
        self.endpoints.iter().find(|endpoint| Some(endpoint.sender.log) == log)
    }

    /// Also to those that are lost: they may think the same of this log, and somebody has to speak first.
    fn pulse(&mut self) {
        if self.is_up {
            self.endpoints.iter().for_each(|endpoint| frame::put_pulse(&mut self.urgent, endpoint.sender.log));
        }
    }

    fn flush(&mut self, sender: Sender, mut room: usize, piece_bytes: usize, transport: &mut impl Transport) {
        let (mut ends, mut start) = (self.urgent_ends.drain(..), 0);
        while start < self.urgent.len() || (room > 0 && !self.queue.is_empty()) {
            let end = ends.next().unwrap_or(self.urgent.len());
            transport.send(self.server, |out| {
                let full = out.len() + FRAME_BYTES;
                frame::put_head(out, sender);
                out.extend_from_slice(&self.urgent[start..end]);
                while let Some(queued) = self.queue.front_mut().filter(|_| room > 0 && out.len() < full) {
                    room = room.saturating_sub(queued.put_next(piece_bytes, out));
                    if queued.sent == queued.bytes {
                        self.queue_bytes -= queued.weight();
                        self.queue.pop_front();
                    }
                }
            });
            start = end;
        }
        self.urgent.clear();
    }
}

impl Endpoint {
    /// What it was sending will not be completed.
    fn lose(&mut self) {
        (self.is_lost, self.pieces) = (true, Vec::new());
    }
}

impl Queued {
    fn weight(&self) -> usize {
        size_of::<Self>() + self.bytes.min(PIECE_BYTES_MAX)
    }

    /// Appends the message, or its next piece. Returns how many of its bytes that was.
    fn put_next(&mut self, piece_bytes: usize, out: &mut Vec<u8>) -> usize {
        let count = piece_bytes.min(self.bytes - self.sent);
        let write = |out: &mut Vec<u8>| {
            let (mut skip, mut left) = (self.sent, count);
            for part in [&self.head[..]].into_iter().chain(self.data.iter().map(|data| &data[..])) {
                let rest = part.get(skip..).unwrap_or_default();
                let taken = &rest[..rest.len().min(left)];
                out.extend_from_slice(taken);
                (skip, left) = (skip.saturating_sub(part.len()), left - taken.len());
            }
        };
        if count == self.bytes {
            frame::put_message(out, self.place, write);
        } else {
            frame::put_piece(out, self.place, self.bytes, self.sent, write);
        }
        self.sent += count;
        count
    }
}
