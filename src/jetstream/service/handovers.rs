//! What a shard does while a stream changes its leader.

use super::{Hop, JetStream};
use crate::base::server_id::ServerId;
use crate::jetstream::home::{Context, HandoverFrame, Home, Released, StoreView};
use crate::jetstream::relay::{HandoverNews, RelayMessage};
use crate::shard::service::{ShardControl, ShardEnv, Source, Surroundings};
use crate::storage::shared::PlaceKey;

impl JetStream {
    /// Whether a stop has to wait before it closes the clients.
    pub(crate) fn holds_up_stop(&self) -> bool {
        let is_busy =
            |home: &Home| home.forwarding.is_transferring() || home.has_new_groups() || !home.backlogs.is_empty();
        !self.requests.is_empty() || self.homes.iter().any(is_busy)
    }

    pub(super) fn handover_news(&mut self, env: &mut ShardEnv<'_>, number: u64, news: HandoverNews) {
        match news {
            HandoverNews::Pause(subjects) => {
                env.out.control(ShardControl::PauseClients(number, subjects));
                self.new_pauses.push(number);
            }
            HandoverNews::Sync => self.new_pauses.push(number),
            HandoverNews::Synced => self.homes.iter_mut().for_each(|home| home.forwarding.shards_synced(number)),
            HandoverNews::Subjects(subjects) => {
                for (home, log) in self.homes.iter_mut().zip(&mut *env.logs) {
                    home.forwarding.update(context!(self, env, log), &home.streams, number, &subjects);
                }
            }
            HandoverNews::Resume { is_over } => {
                for (home, log) in self.homes.iter_mut().zip(&mut *env.logs).filter(|_| is_over) {
                    home.forwarding.handover_ended(context!(self, env, log), &home.streams, number);
                }
                env.out.control(ShardControl::ResumeClients(number));
            }
        }
    }

    /// Brings a frame to the home of its stream, if it is about a handover. Returns whether it is.
    pub(in crate::jetstream) fn handover_frame(
        &mut self,
        env: &mut ShardEnv<'_>,
        from: ServerId,
        frame: &[u8],
    ) -> bool {
        let Some(decoded) = HandoverFrame::decode(frame) else { return false };
        let (shard, log) = self.places.of_key(PlaceKey { hash: decoded.id.group.place, is_channel: false });
        if shard != self.shard {
            env.out.relay(Some(shard), Source::of_service(shard), |bytes| {
                RelayMessage::Frame { from, frame }.encode(bytes)
            });
        } else if let Some(place) = self.home(log) {
            let home = &mut self.homes[place];
            let context = context!(self, env, env.logs[place]);
            home.forwarding.hear(context, &mut home.streams.assignments, shard, from, decoded);
        }
        true
    }

    pub(in crate::jetstream) fn link_lost(&mut self, env: &mut ShardEnv<'_>, peer: ServerId) {
        for (home, log) in self.homes.iter_mut().zip(&mut *env.logs) {
            home.forwarding.link_lost(context!(self, env, log), &mut home.streams, peer);
        }
    }

    /// Lets the homes forward, and takes the messages that they release.
    pub(super) fn forward(&mut self, env: &mut ShardEnv<'_>, around: &Surroundings<'_>) {
        for place in 0..self.homes.len() {
            let home = &mut self.homes[place];
            if !home.forwarding.has_handovers() {
                continue;
            }
            let context = context!(self, env, env.logs[place]);
            let released = home.forwarding.turn(context, &mut home.streams, &home.consumers.tenures, around);
            for Released { account, tag, source, kept } in released {
                let hop = Hop::Released { is_claimed: kept.is_claimed };
                match tag {
                    Some(tag) => self.take(env, &kept.as_message(account, tag, source), hop),
                    None => self.request(env, source, kept.as_request(account), hop),
                }
            }
        }
    }
}
