//! The streams of a log as they were when the store was closed, or cut off; and accounts that come and go.

use std::collections::HashSet;

use super::assignments::Assignments;
use super::notes::Notes;
use super::positions::Positions;
use super::publish::schedules::{self, Schedules};
use super::sourcing::Occasion;
use super::table::Streams;
use super::{Context, Home, StreamEntry};
use crate::auth::AccountNo;
use crate::config::DEFAULT_ACCOUNT;
use crate::jetstream::cluster::{CONFIRMATION_TIMEOUT_NS, Mode};
use crate::jetstream::records::KnownStream;
use crate::jetstream::start::Known;
use crate::jetstream::twins::streams_of;
use crate::storage::consumer::RequestId;
use crate::storage::log::{LogId, Pending, StreamId};
use crate::storage::store::Store;

impl Home {
    /// Takes over the streams of a store that are `named`, with the deliver subjects that they share with others, and
    /// `channels` that are served as such. They are served when their accounts are known: [`Home::learn_accounts`].
    pub(in crate::jetstream) fn open<'a>(
        log: LogId,
        tag: u64,
        store: &Store,
        domain: Option<&str>,
        named: impl Fn(StreamId) -> Option<HashSet<String>>,
        channels: impl Iterator<Item = &'a Known>,
    ) -> Self {
        let (replicas, known) = streams_of(store).partition::<Vec<_>, _>(|(of, _)| store.replica(*of).is_some());
        let (unfinished, known) = known.into_iter().partition::<Vec<_>, _>(|(_, known)| known.is_restoring);
        let numbers = replicas.iter().chain(&known).filter_map(|(of, known)| Some((known.number?, *of)));
        let assignments = Assignments::new(numbers);
        // The record that is lost may be the one that has completed the restore.
        let is_certain = |of: &StreamId| store.stream(*of).is_some_and(|stream| !stream.config().is_fallback);
        let schedule_notes = Notes::open(store, schedules::IDENTITY);
        let streams = known.into_iter().filter_map(|(of, known)| {
            let shared_subjects = named(of).or(known.number.map(|_| HashSet::new()))?;
            let mut entry = StreamEntry::found(known, domain);
            entry.schedules = Schedules::from_notes(schedule_notes.of_stream(store, of));
            entry.intake.sourcers.shared_subjects = shared_subjects;
            Some((of, entry))
        });
        let channels = channels.map(|channel| {
            let Known { of, stream: KnownStream { created, config, .. }, .. } = channel;
            let mut entry = StreamEntry::new(None, DEFAULT_ACCOUNT.into(), config.clone(), *created, domain);
            entry.is_channel = true;
            (*of, entry)
        });
        let grown = replicas.iter().map(|(of, _)| *of).collect();
        Self {
            log,
            streams: Streams::new(tag, streams.chain(channels), assignments, grown),
            schedule_notes,
            positions: Positions::open(store),
            unfinished: unfinished.into_iter().map(|(of, _)| of).filter(is_certain).collect(),
            has_started: false,
            consumers: super::Consumers::open(store),
            agenda: Default::default(),
            publishing: Default::default(),
            backlogs: Default::default(),
            throttles: Default::default(),
            barriers: Default::default(),
            forwarding: Default::default(),
            scans: Default::default(),
            pacing: Default::default(),
            get_pressure: Default::default(),
            backups: Default::default(),
            restores: Default::default(),
            mqtt: super::SessionStores::open(store),
            preparations: Default::default(),
        }
    }

    /// Serves the streams of the accounts that there are now, and no others.
    pub(in crate::jetstream) fn learn_accounts(&mut self, context: &mut Context<'_>, changed: &[AccountNo]) {
        // The volume may have gone back to the middle of a restore that was completed later.
        for of in std::mem::take(&mut self.unfinished) {
            context.remove_stream(of);
        }
        if !std::mem::replace(&mut self.has_started, true) {
            self.streams.assignments.await_members(context.groups, context.now.tick() + CONFIRMATION_TIMEOUT_NS);
        }
        let concerned =
            self.streams.iter().filter(|(_, it)| it.account.is_none_or(|it| changed.binary_search(&it).is_ok()));
        let mut all = Vec::from_iter(concerned.map(|(of, _)| *of));
        // A stream of the cluster may take the name of an older one.
        all.sort_unstable_by_key(|of| (self.streams[*of].recorded.number, *of));
        all.into_iter().for_each(|of| self.review(context, of));
    }

    /// Begins or ceases to serve a stream, as the accounts and the server's mode have it.
    pub(super) fn review(&mut self, context: &mut Context<'_>, of: StreamId) {
        let entry = &self.streams[of];
        let mode = if entry.recorded.number.is_some() { Mode::Clustered } else { Mode::Standalone };
        let unconfirmed = self.streams.assignments.get(of).filter(|assigned| assigned.assignment.is_none());
        // Damage may have taken the record by which it has got a group, and the volume may be from before that.
        let has_one_voter = context.groups.members(of).is_none_or(|members| members.voters.len() == 1);
        let is_in_doubt = unconfirmed.is_some_and(|it| {
            it.is_unlisted
                || !entry.is_replica && context.store.was_damaged()
                || !context.server.membership.is_unconfirmed && has_one_voter
        });
        // Either the directory here is about to catch up, or the meta leader is about to overrule these members.
        let is_ahead = !context.server.membership.is_unconfirmed
            && self.streams.assignments.is_ahead(context, of)
            && has_one_voter;
        let may_serve =
            context.server.membership.mode == mode && !entry.recorded.is_restoring && !is_in_doubt && !is_ahead;
        let mut account = context.server.accounts.with_streams(&entry.account_name).filter(|_| may_serve);
        if account.is_some() && mode == Mode::Clustered && entry.definitions.is_none() {
            self.streams.read_definitions(context, of);
        }
        let entry = &self.streams[of];
        account.take_if(|_| entry.is_restoring_consumers());
        if entry.account == account && self.consumers.tenures.opening_in(of).is_none() {
            return;
        }
        // Its deletion is yet to be heard of.
        let namesake = account.and_then(|account| self.streams.find(account, entry.config.name.as_bytes()));
        match namesake {
            Some(other) if self.streams[other].recorded.number > entry.recorded.number => account = None,
            Some(other) => self.withhold(context, other),
            None => {}
        }
        if account.is_none() || self.consumers.tenures.opening_in(of) != account {
            self.withhold(context, of);
        }
        match account {
            Some(account) if self.consumer_handler().open_some_consumers(context, of, account) => {}
            Some(account) if mode == Mode::Clustered => self.serve_assigned(context, of, account),
            Some(account) => self.serve(context, of, account, Occasion::Found(Pending::NONE)),
            None => {}
        }
    }

    /// Shards take a reload one after the other, so the catalog may have decided for an account that has no JetStream here.
    /// Its decision counts: the stream is served until it is [reviewed](Home::review). Returns whether that is the case.
    pub(super) fn serve_for_catalog(&mut self, context: &mut Context<'_>, account: AccountNo, name: &str) -> bool {
        let Some(known) = context.server.accounts.get(account).filter(|known| known.limits.is_none()) else {
            return false;
        };
        let is_withheld = |entry: &StreamEntry| {
            entry.account.is_none() && entry.recorded.number.is_none() && !entry.recorded.is_restoring
        };
        let mut named = self.streams.iter().filter(|(_, it)| it.account_name == known.name && it.config.name == name);
        if let Some((&of, _)) = named.find(|(_, entry)| is_withheld(entry)) {
            self.serve(context, of, account, Occasion::Found(Pending::NONE));
        }
        true
    }

    /// Ceases to serve a stream that stays.
    pub(super) fn withhold(&mut self, context: &mut Context<'_>, of: StreamId) {
        self.consumer_handler().abandon_opening(context, of);
        let StreamEntry { account: Some(account), ref config, is_replica, .. } = self.streams[of] else { return };
        let config = config.clone();
        self.forwarding.resubscribe(context, &self.streams, account, of, Some(&config), None);
        self.mqtt.close(context, self.streams.copies_tag(of), of);
        self.sourcing().suspend(context, of);
        self.streams.remove_name(account, &config.name);
        for key in self.streams.consumers_of(of) {
            let requests =
                self.consumer_handler().forget_consumer(context, key).map(|entry| entry.requests).unwrap_or_default();
            for id in requests.into_keys() {
                context.store.with_consumer(key, |consumer| consumer.cancel(RequestId(id)));
            }
        }
        if is_replica {
            self.agenda.answers.close_replica(account, &config.name);
            self.drop_work(context, of);
        }
        self.streams.get_mut(of).expect("it was there a moment ago").account = None;
        self.streams.listen_for_dead_letters(context, of);
    }

    /// Serves a stream that the store has, and its consumers.
    pub(super) fn serve(&mut self, context: &mut Context<'_>, of: StreamId, number: AccountNo, occasion: Occasion) {
        let entry = &mut self.streams[of];
        (entry.account, entry.served_since) = (Some(number), context.now.tick());
        entry.charge.assign_to(number);
        entry.schedules.await_next(context.now, &mut self.agenda.timers, of);
        let config = entry.config.clone();
        context.store.expire_before_reading(context.now, of);
        context.store.set_compression(of, config.is_compressed());
        self.streams.add_name(number, &config.name, of);
        if context.is_replica(of) {
            self.agenda.answers.open_replica(number, &config.name, of);
        }
        if !context.server.options.is_importing {
            self.forwarding.resubscribe(context, &self.streams, number, of, None, Some(&config));
            self.sourcing().configure(context, of, occasion);
        }
        self.streams.note_growth(of);
        self.open_session_store(context, of);
        self.streams.listen_for_dead_letters(context, of);
        self.streams.warn_of_queue_settings(context.server, of);
        self.streams.warn_of_deferred_interest(context, of);
        self.streams.begin_ttl_scan(context, &mut self.agenda.timers, of);
        self.consumer_handler().open_remaining_consumers(context, of);
    }
}
