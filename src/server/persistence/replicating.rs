//! Joins the Raft groups of a shard's logs to its links and to JetStream.
//!
//! A frame may come on any shard; the items for the logs of another one are relayed. Events reach JetStream before
//! anything else does, so that it never takes a follower for a leader.

use crate::base::server_id::ServerId;
use crate::jetstream::JetStream;
use crate::shard::service::{Due, Outbox, ShardEnv, Source, Surroundings};
use crate::storage::log::LogId;
use crate::storage::replication::{self, FRAME_KINDS, Transport};
use crate::storage::shared::{PlaceKey, Places, SharedLog};

/// The first byte of a relay with a frame; those of the protocols are lower. The sender's id (8 bytes), the number of the
/// log (2) and the frame follow.
pub(super) const RELAYED_FRAME: u8 = 192;

/// What replication needs of the service.
pub(super) struct Replicating<'a> {
    pub(super) env: ShardEnv<'a>,
    pub(super) places: &'a Places,
    pub(super) jetstream: &'a mut JetStream,
}

struct ShardLinks<'a> {
    backlog: &'a dyn Fn(ServerId) -> usize,
    out: &'a mut Outbox,
}

impl Replicating<'_> {
    pub(super) fn link_changed(&mut self, peer: ServerId, is_up: bool) {
        for place in 0..self.env.logs.len() {
            let SharedLog { groups, store, .. } = &mut self.env.logs[place];
            groups.link_changed(self.env.now, store, peer, is_up);
            self.tell_events(place);
        }
        self.jetstream.link_changed(&mut self.env, peer, is_up);
    }

    pub(super) fn frame(&mut self, from: ServerId, frame: &[u8]) {
        if frame.first().is_some_and(|kind| *kind >= FRAME_KINDS) {
            return self.jetstream.frame(&mut self.env, from, frame);
        }
        let places = self.places;
        let log_of = |hash| places.of_key(PlaceKey { hash, is_channel: false }).1;
        replication::split(frame, log_of, |log, part| {
            if !self.receive(from, log, part) {
                let shard = places.shard_of(log);
                self.env.out.relay(Some(shard), Source::of_service(shard), |said| {
                    said.push(RELAYED_FRAME);
                    said.extend_from_slice(&from.get().to_le_bytes());
                    said.extend_from_slice(&log.0.to_le_bytes());
                    said.extend_from_slice(part);
                });
            }
        });
    }

    pub(super) fn relayed(&mut self, said: &[u8]) {
        let Some((&[_, from @ .., low, high], frame)) = said.split_first_chunk::<11>() else { return };
        if let Some(from) = ServerId::new(u64::from_le_bytes(from)) {
            self.receive(from, LogId(u16::from_le_bytes([low, high])), frame);
        }
    }

    /// Before JetStream's turn, which then answers what was committed.
    pub(super) fn begin_turn(&mut self) {
        for place in 0..self.env.logs.len() {
            let SharedLog { groups, store, .. } = &mut self.env.logs[place];
            groups.begin_turn(self.env.now, store);
            self.tell_events(place);
        }
    }

    /// After JetStream's turn, and before those of the stores, which then write the new entries.
    pub(super) fn end_turn(&mut self, around: &mut Surroundings<'_>, due: &mut Due) {
        for place in 0..self.env.logs.len() {
            let (now, log) = (self.env.now, &mut self.env.logs[place]);
            if log.store.replicas.proposers().len() > 0 {
                super::outlet::deliver_ahead(log, now, around, self.jetstream.outlet(place, now), self.env.out);
            }
            let SharedLog { groups, store, .. } = &mut self.env.logs[place];
            let backlog = &|peer| around.link_backlog(peer);
            let next = groups.end_turn(self.env.now, store, &mut ShardLinks { backlog, out: self.env.out });
            due.again |= next.again;
            due.deadline = due.deadline.into_iter().chain(next.deadline).min();
            self.tell_events(place);
        }
    }

    /// Returns `false` if the log is not of this shard.
    fn receive(&mut self, from: ServerId, log: LogId, frame: &[u8]) -> bool {
        let Some(place) = self.env.logs.iter().position(|known| known.id == log) else { return false };
        let SharedLog { groups, store, .. } = &mut self.env.logs[place];
        groups.receive(self.env.now, store, from, frame);
        self.tell_events(place);
        true
    }

    /// One at a time, as JetStream may remove a group, and the events of that with it.
    fn tell_events(&mut self, place: usize) {
        while let Some(event) = self.env.logs[place].groups.take_event() {
            self.jetstream.group_event(&mut self.env, place, event);
        }
    }
}

impl Transport for ShardLinks<'_> {
    fn send(&mut self, to: ServerId, write: impl FnOnce(&mut Vec<u8>)) {
        self.out.send_frame(to, write);
    }

    fn backlog(&self, to: ServerId) -> usize {
        (self.backlog)(to)
    }
}
