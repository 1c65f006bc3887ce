//! The sourcers of one stream: their start and end, and which of them a message is for.

use std::collections::HashSet;

use super::client::OriginClient;
use super::copy::Delivery;
use super::sourcer::Sourcer;
use crate::auth::AccountNo;
use crate::base::clock::Tick;
use crate::jetstream::api::config::origins::StreamSourceInfo;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::home::positions::Positions;
use crate::jetstream::home::{Context, Timers};
use crate::shard::service::{Outbox, Subscription};
use crate::storage::log::Incarnation;

/// One sourcer for each origin of a stream, in the order of its configuration; none while it does not copy.
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct Sourcers(Vec<Sourcer>);

impl Sourcers {
    /// Sourcers that go on from their positions. The positions of other sources are forgotten.
    pub(super) fn new(
        context: &mut Context<'_>,
        positions: &Positions,
        account: AccountNo,
        of: Incarnation,
        config: &StreamConfig,
    ) -> Self {
        let last = context.draft(of).last_seq();
        let sourcers = config.origins().enumerate().map(|(place, origin)| {
            let client = OriginClient::new(account, config, origin);
            let noted = positions.get(&context.store, of, client.inbox()).unwrap_or_default();
            Sourcer::new(of, place, config, client, last, noted)
        });
        let sourcers: Vec<Sourcer> = sourcers.collect();
        let names: HashSet<&[u8]> = sourcers.iter().map(|sourcer| sourcer.client().inbox()).collect();
        positions.retain(context, of, |source| names.contains(source));
        Self(sourcers)
    }

    /// Subscribes with this tag, and has each sourcer looked after at once.
    pub(super) fn start(&self, context: &mut Context<'_>, timers: &mut Timers, tag: u64) {
        for sourcer in &self.0 {
            let account = sourcer.client().account();
            for subject in sourcer.client().subjects() {
                context.out.subscribe(&Subscription { account, pattern: subject.to_vec(), tag, of_own_shard: false });
            }
            sourcer.wake_at(timers, context.now.tick());
        }
    }

    /// Ends the sourcers, their subscriptions with this tag, and their consumers.
    pub(super) fn stop(&mut self, out: &mut Outbox, tag: u64) {
        for sourcer in std::mem::take(&mut self.0) {
            let client = sourcer.client();
            client.subjects().for_each(|subject| out.unsubscribe(client.account(), tag, subject));
            sourcer.stop(out);
        }
    }

    /// How far the stream is with the one that it mirrors, and with its sources.
    pub(in crate::jetstream::home) fn infos(
        &self,
        now: Tick,
        config: &StreamConfig,
    ) -> (Option<StreamSourceInfo>, Vec<StreamSourceInfo>) {
        let mut all: Vec<_> = self.0.iter().map(|sourcer| sourcer.info(now, config)).collect();
        if config.mirror.is_some() { (all.pop(), Vec::new()) } else { (None, all) }
    }

    pub(super) fn get(&self, place: usize) -> Option<&Sourcer> {
        self.0.get(place)
    }

    pub(super) fn get_mut(&mut self, place: usize) -> Option<&mut Sourcer> {
        self.0.get_mut(place)
    }

    /// The sourcer that gets statuses and answers on this subject.
    pub(super) fn listening_to(&mut self, subject: &[u8]) -> Option<&mut Sourcer> {
        self.0.iter_mut().find(|sourcer| sourcer.client().subjects().any(|own| own == subject))
    }

    /// The sourcer that a delivery is for, and its place.
    pub(super) fn receiver_of(&mut self, delivery: &Delivery<'_>) -> Option<(usize, &mut Sourcer)> {
        self.0.iter_mut().enumerate().find(|(_, sourcer)| sourcer.client().has_ordered(&delivery.ack))
    }
}
