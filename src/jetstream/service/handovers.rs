//! What a shard does while a stream changes its leader.

use super::{Hop, JetStream};
use crate::base::clock::Clock;
use crate::base::server_id::ServerId;
use crate::jetstream::home::{Context, HandoverFrame, Home, Released, StoreView};
use crate::jetstream::relay::{HandoverNews, RelayMessage};
use crate::shard::service::{Outbox, Source, Surroundings};
use crate::storage::shared::{PlaceKey, SharedLog};

impl JetStream {
    /// Whether a stop has to wait before it closes the clients.
    pub(crate) fn holds_up_stop(&self) -> bool {
        let is_busy = |home: &Home| home.is_transferring() || home.has_new_groups() || home.has_backlogs();
        !self.requests.is_empty() || self.homes.iter().any(is_busy)
    }

    pub(super) fn handover_news(
        &mut self,
        now: &Clock,
        logs: &mut [SharedLog],
        number: u64,
        news: HandoverNews,
        out: &mut Outbox,
    ) {
        match news {
            HandoverNews::Pause(subjects) => {
                out.pause_clients(number, subjects);
                self.new_pauses.push(number);
            }
            HandoverNews::Sync => self.new_pauses.push(number),
            HandoverNews::Synced => self.homes.iter_mut().for_each(|home| home.shards_synced(number)),
            HandoverNews::Subjects(subjects) => {
                for (home, log) in self.homes.iter_mut().zip(logs) {
                    home.update_forwarding(context!(self, now, log, out), number, &subjects);
                }
            }
            HandoverNews::Resume { is_over } => {
                for (home, log) in self.homes.iter_mut().zip(logs).filter(|_| is_over) {
                    home.handover_ended(context!(self, now, log, out), number);
                }
                out.resume_clients(number);
            }
        }
    }

    /// Brings a frame to the home of its stream, if it is about a handover. Returns whether it is.
    pub(in crate::jetstream) fn handover_frame(
        &mut self,
        now: &Clock,
        logs: &mut [SharedLog],
        from: ServerId,
        frame: &[u8],
        out: &mut Outbox,
    ) -> bool {
        let Some(decoded) = HandoverFrame::decode(frame) else { return false };
        let (shard, log) = self.places.of_key(PlaceKey { hash: decoded.id.group.place, is_channel: false });
        if shard != self.shard {
            out.relay(Some(shard), Source::of_service(shard), |bytes| {
                RelayMessage::Frame { from, frame }.encode(bytes)
            });
        } else if let Some(place) = self.home(log) {
            self.homes[place].hear_handover(context!(self, now, logs[place], out), shard, from, decoded);
        }
        true
    }

    pub(in crate::jetstream) fn link_lost(
        &mut self,
        now: &Clock,
        logs: &mut [SharedLog],
        peer: ServerId,
        out: &mut Outbox,
    ) {
        for (home, log) in self.homes.iter_mut().zip(logs) {
            home.link_lost(context!(self, now, log, out), peer);
        }
    }

    /// Lets the homes forward, and takes the messages that they release.
    pub(super) fn forward(&mut self, now: &Clock, logs: &mut [SharedLog], around: &Surroundings<'_>, out: &mut Outbox) {
        for place in 0..self.homes.len() {
            if !self.homes[place].has_handovers() {
                continue;
            }
            let released = self.homes[place].forward(context!(self, now, logs[place], out), around);
            for Released { account, tag, source, kept } in released {
                let hop = Hop::Released { is_claimed: kept.is_claimed };
                match tag {
                    Some(tag) => self.take(now, logs, &kept.as_message(account, tag, source), hop, out),
                    None => self.request(now, logs, source, kept.as_request(account), hop, out),
                }
            }
        }
    }
}
