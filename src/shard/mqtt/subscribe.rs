//! Topic filters as subscriptions.
//!
//! A persistent session has them too: its messages at QoS 0 come that way, and they decide what its client may get.

use std::collections::BTreeSet;

use super::MqttHandler;
use super::link::{Entry, Then};
use crate::shard::Local;
use crate::shard::slots::{ConnSlot, SubSlot};
use crate::wire::errors::Violation;
use crate::wire::mqtt::Reason;
use crate::wire::mqtt::control::{self, Fault, RetainHandling};
use crate::wire::mqtt::link::{Action, Filter, FilterChange};
use crate::wire::mqtt::topic::{Patterns, hides_dollar};

/// What a subscription has beside its subject.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SubOptions {
    pub(super) qos: u8,
    pub(super) no_local: bool,
    pub(super) retain_as_published: bool,
    /// Zero for none.
    pub(super) id: u32,
}

/// A SUBACK that has yet to be sent.
#[derive(Debug)]
pub(super) struct Suback {
    packet_id: u16,
    outcomes: Vec<Result<u8, Reason>>,
    /// The filters that are granted; whether each is new; and whether it gets retained messages.
    granted: Vec<(Filter, bool, bool)>,
}

/// The sids of a filter's [subscriptions](Patterns::each). No filter has `##`.
fn sids(filter: &str) -> impl Iterator<Item = String> {
    std::iter::once(filter.to_owned()).chain(filter.ends_with("/#").then(|| format!("{filter}#")))
}

/// Takes a session out of shared subscriptions. The store would go on giving it a share, which no other member would get.
fn leaving(removed: Vec<String>) -> Entry {
    Entry::new(Action::Change(FilterChange { added: Vec::new(), removed }), Then::Nothing)
}

impl MqttHandler<'_> {
    pub(super) fn take_subscribe(&mut self, slot: ConnSlot, packet_id: u16, filters: Vec<(Filter, RetainHandling)>) {
        self.shard.local.conns[slot].traffic.last_activity = self.shard.local.now;
        let mut suback = Suback { packet_id, outcomes: Vec::new(), granted: Vec::new() };
        for (mut filter, handling) in filters {
            filter.qos = filter.qos.min(if self.shard.config.mqtt.downgrades_qos2 { 1 } else { 2 });
            let added = self.add_filter(slot, &filter);
            suback.outcomes.push(added.map(|_| filter.qos as u8));
            let Ok(is_new) = added else { continue };
            let fetches = handling == RetainHandling::SendAtSubscribe
                || handling == RetainHandling::SendAtSubscribeIfNotExist && is_new;
            suback.granted.push((filter, is_new, fetches));
        }
        if self.shard.local.mqtt.client(slot).session.is_none() || suback.granted.is_empty() {
            return self.send_suback(slot, suback, true);
        }
        let added = suback.granted.iter().map(|(filter, ..)| filter.clone()).collect();
        let change = FilterChange { added, removed: Vec::new() };
        self.shard.local.enqueue(slot, Entry::new(Action::Change(change), Then::Suback(Box::new(suback))));
    }

    pub(super) fn send_suback(&mut self, slot: ConnSlot, mut suback: Suback, is_kept: bool) {
        if !is_kept {
            suback.outcomes.iter_mut().for_each(|outcome| *outcome = outcome.and(Err(Reason::QuotaExceeded)));
            for (filter, ..) in suback.granted.drain(..).filter(|(_, is_new, _)| *is_new) {
                self.remove_filter(slot, &filter.text);
            }
        }
        let version = self.shard.local.mqtt.client(slot).version;
        self.shard.local.write_packet(slot, &control::suback(version, suback.packet_id, &suback.outcomes));
        for (filter, ..) in suback.granted.iter().filter(|(.., fetches)| *fetches) {
            sids(&filter.text).for_each(|sid| self.shard.local.fetch_retained(slot, sid.into_bytes()));
        }
    }

    /// Subscribes to the filters that a session has kept. One that is refused now stays with it, for a user who may have it.
    pub(super) fn restore_filters(&mut self, slot: ConnSlot, filters: &[Filter]) {
        for filter in filters {
            let Err(reason) = self.add_filter(slot, filter) else { continue };
            // The session would get its share of a group without the subscription that lets it have those messages.
            let is_shared = Patterns::of(&filter.text).is_some_and(|it| it.queue.is_some());
            if is_shared && filter.qos > 0 && reason != Reason::NotAuthorized {
                let text = format!("the session's filter '{}' exceeds the limits of this connection", filter.text);
                return self.fail_client(slot, &Fault(Reason::QuotaExceeded, text));
            }
        }
    }

    /// Subscribes, or changes the options of a subscription. Returns whether it is new.
    fn add_filter(&mut self, slot: ConnSlot, filter: &Filter) -> Result<bool, Reason> {
        let patterns = Patterns::of(&filter.text).ok_or(Reason::TopicFilterInvalid)?;
        let added = self.add_patterns(slot, filter, &patterns);
        if added == Err(Reason::NotAuthorized)
            && patterns.queue.is_some()
            && self.shard.local.mqtt.client(slot).session.is_some()
        {
            self.shard.local.enqueue(slot, leaving(vec![filter.text.clone()]));
        }
        added
    }

    fn add_patterns(&mut self, slot: ConnSlot, filter: &Filter, patterns: &Patterns) -> Result<bool, Reason> {
        let (each, queue) = (patterns.each(), patterns.queue.as_deref());
        if !self.shard.config.fits_control_line(each[0].len() + queue.map_or(0, <[u8]>::len)) {
            return Err(Reason::TopicFilterInvalid);
        }
        let Filter { no_local, retain_as_published, id, .. } = *filter;
        let options = SubOptions { qos: filter.qos as u8, no_local, retain_as_published, id };
        self.shard.local.mqtt.client(slot).has_options |= retain_as_published || id != 0;
        let is_stored_share = queue.is_some() && filter.qos > 0 && self.shard.local.mqtt.client(slot).session.is_some();
        let is_new = self.shard.local.find_sub(slot, filter.text.as_bytes()).is_none();
        for (pattern, sid) in each.into_iter().zip(&Vec::from_iter(sids(&filter.text))) {
            let known = self.shard.local.find_sub(slot, sid.as_bytes());
            match known.map_or_else(
                || self.shard.router.add_sub(&mut self.shard.local, slot, pattern, queue, sid.as_bytes()),
                Ok,
            ) {
                // The store would give it a share of messages that it may not have, and no other member would get those.
                Ok(sub_slot) if is_stored_share && self.shard.local.is_partly_denied(sub_slot) => {
                    self.remove_filter(slot, &filter.text);
                    return Err(Reason::NotAuthorized);
                }
                Ok(sub_slot) => self.shard.local.set_sub_options(sub_slot, options),
                Err(violation) => {
                    self.shard.local.violation(slot, &violation);
                    self.remove_filter(slot, &filter.text);
                    return Err(match violation {
                        Violation::MaximumSubscriptions => Reason::QuotaExceeded,
                        Violation::InvalidSubject | Violation::SubscribeTokens(..) => Reason::TopicFilterInvalid,
                        _ => Reason::NotAuthorized,
                    });
                }
            }
        }
        Ok(is_new)
    }

    /// Returns whether there was such a subscription.
    fn remove_filter(&mut self, slot: ConnSlot, filter: &str) -> bool {
        let found = Vec::from_iter(sids(filter).filter_map(|sid| self.shard.local.find_sub(slot, sid.as_bytes())));
        found.iter().for_each(|sub_slot| self.shard.router.remove_sub(&mut self.shard.local, *sub_slot));
        self.shard.router.feed_all(&mut self.shard.local, slot);
        !found.is_empty()
    }

    pub(super) fn take_unsubscribe(&mut self, slot: ConnSlot, packet_id: u16, removed: Vec<String>) {
        self.shard.local.conns[slot].traffic.last_activity = self.shard.local.now;
        let existed = Vec::from_iter(removed.iter().map(|filter| self.remove_filter(slot, filter)));
        let client = self.shard.local.mqtt.client(slot);
        let packet = control::unsuback(client.version, packet_id, &existed);
        if client.session.is_none() {
            return self.shard.local.write_packet(slot, &packet);
        }
        let change = FilterChange { added: Vec::new(), removed };
        self.shard.local.enqueue(slot, Entry::new(Action::Change(change), Then::Write(packet)));
    }
}

impl Local {
    /// Has a persistent session leave the groups of which new permissions do not let it get all. Their subscriptions are added to
    /// `revoked`, which is sorted.
    pub(crate) fn review_shares(&mut self, slot: ConnSlot, revoked: &mut Vec<SubSlot>) {
        if self.mqtt.clients.get(&slot).is_none_or(|client| client.session.is_none()) {
            return;
        }
        let mut lost = BTreeSet::new();
        for sub in Vec::from_iter(self.conns[slot].subs.iter().copied().filter(|sub| self.subs[*sub].queue.is_some())) {
            if self.sub_options(sub).qos > 0 && (revoked.binary_search(&sub).is_ok() || self.is_partly_denied(sub)) {
                let sid = &self.subs[sub].sid;
                lost.insert(
                    String::from_utf8_lossy(&sid[..sid.len() - usize::from(sid.ends_with(b"##"))]).into_owned(),
                );
            }
        }
        if !lost.is_empty() {
            revoked.extend(lost.iter().flat_map(|it| sids(it)).filter_map(|sid| self.find_sub(slot, sid.as_bytes())));
            revoked.sort_unstable();
            revoked.dedup();
            self.enqueue(slot, leaving(Vec::from_iter(lost)));
        }
    }

    /// Whether permissions keep messages from a subscription of MQTT. One with a leading wildcard gets no copies anyway.
    fn is_partly_denied(&mut self, sub_slot: SubSlot) -> bool {
        let sub = &self.subs[sub_slot];
        let permits = self.conns[sub.conn].permits.as_ref().filter(|_| sub.is_filtered);
        permits
            .is_some_and(|it| !hides_dollar(&sub.subject) || it.rules().denies_part_of(&sub.subject, &mut self.looks))
    }

    fn set_sub_options(&mut self, SubSlot(index): SubSlot, options: SubOptions) {
        let all = &mut self.mqtt.options;
        all.resize(all.len().max(index as usize + 1), SubOptions::default());
        all[index as usize] = options;
    }

    #[inline]
    pub(super) fn sub_options(&self, SubSlot(index): SubSlot) -> SubOptions {
        self.mqtt.options[index as usize]
    }
}
