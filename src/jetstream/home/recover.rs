//! The streams of a log as they were when the store was closed, or cut off; and accounts that come and go.

use std::collections::{HashMap, HashSet};

use super::assigned::Assigned;
use super::notes::Notes;
use super::operations::Operation;
use super::positions::Positions;
use super::publish::schedules::{self, Schedules};
use super::sourcing::Occasion;
use super::{Context, Home, StreamEntry};
use crate::auth::AccountNo;
use crate::base::clock::Tick;
use crate::config::DEFAULT_ACCOUNT;
use crate::jetstream::cluster::{CONFIRMATION_TIMEOUT_NS, Mode};
use crate::jetstream::start::KnownChannel;
use crate::jetstream::twins::streams_of;
use crate::storage::consumer::RequestId;
use crate::storage::log::{LogId, Pending, StreamId};
use crate::storage::replication::Groups;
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
        channels: impl Iterator<Item = &'a KnownChannel>,
    ) -> Self {
        let (replicas, known) = streams_of(store).partition::<Vec<_>, _>(|(of, _)| store.replica(*of).is_some());
        let (unfinished, known) = known.into_iter().partition::<Vec<_>, _>(|(_, known)| known.is_restoring);
        let numbers = replicas.iter().chain(&known).filter_map(|(of, known)| Some((known.number?, *of)));
        let numbers: HashMap<_, _, _> = numbers.collect();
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
            let KnownChannel { of, created, config, .. } = channel;
            let mut entry = StreamEntry::new(None, DEFAULT_ACCOUNT.into(), config.clone(), *created, domain);
            entry.is_channel = true;
            (*of, entry)
        });
        Self {
            log,
            tag,
            streams: streams.chain(channels).collect(),
            names: Default::default(),
            consumers: Default::default(),
            assigned: numbers.iter().map(|(number, of)| (*of, Assigned::new(*number))).collect(),
            numbers,
            preparations: Default::default(),
            schedule_notes,
            positions: Positions::open(store),
            unfinished: unfinished.into_iter().map(|(of, _)| of).filter(is_certain).collect(),
            grown: replicas.iter().map(|(of, _)| *of).collect(),
            leader: Default::default(),
            forwarding: super::Forwarding::default(),
            has_started: false,
            scratch: Vec::new(),
        }
    }

    /// Serves the streams of the accounts that there are now, and no others.
    pub(in crate::jetstream) fn learn_accounts(&mut self, context: &mut Context<'_>, changed: &[AccountNo]) {
        for of in std::mem::take(&mut self.unfinished) {
            context.store.force(context.now, Operation::DeleteStream(of));
        }
        if !std::mem::replace(&mut self.has_started, true) {
            self.await_members(context.groups, context.now.tick() + CONFIRMATION_TIMEOUT_NS);
        }
        let concerned =
            self.streams.iter().filter(|(_, it)| it.account.is_none_or(|it| changed.binary_search(&it).is_ok()));
        let mut all = Vec::from_iter(concerned.map(|(of, _)| *of));
        // A stream of the cluster may take the name of an older one.
        all.sort_unstable_by_key(|of| (self.streams[of].number, *of));
        all.into_iter().for_each(|of| self.review(context, of));
    }

    /// An account is retired, so none of its streams is served.
    pub(in crate::jetstream) fn forget_account(&mut self, account: AccountNo) {
        self.names.remove(&account);
    }

    /// Keeps the replicas that are not confirmed from campaigning until then.
    pub(in crate::jetstream) fn await_members(&self, groups: &mut Groups, until: Tick) {
        self.assigned.keys().for_each(|of| groups.await_members(*of, until));
    }

    /// Begins or ceases to serve a stream, as the accounts and the server's mode have it.
    pub(super) fn review(&mut self, context: &mut Context<'_>, of: StreamId) {
        let entry = &self.streams[&of];
        let mode = if entry.number.is_some() { Mode::Clustered } else { Mode::Standalone };
        let unconfirmed = self.assigned.get(&of).filter(|assigned| assigned.assignment.is_none());
        // Damage may have taken the record by which it has got a group, and the volume may be from before that.
        let has_one_voter = context.groups.members(of).is_none_or(|members| members.voters.len() == 1);
        let is_in_doubt = unconfirmed.is_some_and(|it| {
            it.is_unlisted
                || !entry.is_replica && context.store.was_damaged()
                || !context.server.membership.is_unconfirmed && has_one_voter
        });
        // Either the directory here is about to catch up, or the meta leader is about to overrule these members.
        let is_ahead = !context.server.membership.is_unconfirmed && self.is_ahead(context, of) && has_one_voter;
        let may_serve = context.server.membership.mode == mode && !entry.is_restoring && !is_in_doubt && !is_ahead;
        let mut account = context.server.accounts.with_streams(&entry.account_name).filter(|_| may_serve);
        if account.is_some() && mode == Mode::Clustered && entry.definitions.is_none() {
            self.read_definitions(context, of);
        }
        let entry = &self.streams[&of];
        account.take_if(|_| entry.is_restoring_consumers());
        if entry.account == account && self.leader.tenures.opening_in(of).is_none() {
            return;
        }
        // Its deletion is yet to be heard of.
        let namesake = account.and_then(|account| self.find(account, entry.config.name.as_bytes()));
        match namesake {
            Some(other) if self.streams[&other].number > entry.number => account = None,
            Some(other) => self.withhold(context, other),
            None => {}
        }
        if account.is_none() || self.leader.tenures.opening_in(of) != account {
            self.withhold(context, of);
        }
        match account {
            Some(account) if self.open_some_consumers(context, of, account) => {}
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
        let is_withheld =
            |entry: &StreamEntry| entry.account.is_none() && entry.number.is_none() && !entry.is_restoring;
        let mut named = self.streams.iter().filter(|(_, it)| it.account_name == known.name && it.config.name == name);
        if let Some((&of, _)) = named.find(|(_, entry)| is_withheld(entry)) {
            self.serve(context, of, account, Occasion::Found(Pending::NONE));
        }
        true
    }

    /// Ceases to serve a stream that stays.
    pub(super) fn withhold(&mut self, context: &mut Context<'_>, of: StreamId) {
        self.abandon_opening(context, of);
        let StreamEntry { account: Some(account), ref config, is_replica, .. } = *self.streams[&of] else { return };
        let config = config.clone();
        self.resubscribe(context, account, of, Some(&config), None);
        self.suspend_sourcing(context, of);
        if let Some(names) = self.names.get_mut(&account) {
            names.remove(config.name.as_bytes());
        }
        for key in self.consumers_of(of) {
            let requests = self.forget_consumer(context, key).map(|entry| entry.requests).unwrap_or_default();
            for id in requests.into_keys() {
                context.store.with_consumer(key, |consumer| consumer.cancel(RequestId(id)));
            }
        }
        if is_replica {
            self.leader.answers.close_replica(account, &config.name);
            self.drop_work(context, of);
        }
        self.streams.get_mut(&of).expect("it was there a moment ago").account = None;
    }

    /// Serves a stream that the store has, and its consumers.
    pub(super) fn serve(&mut self, context: &mut Context<'_>, of: StreamId, number: AccountNo, occasion: Occasion) {
        let entry = self.streams.get_mut(&of).expect("the caller has found the stream");
        (entry.account, entry.served_since) = (Some(number), context.now.tick());
        entry.charge.assign_to(number);
        entry.schedules.await_next(context.now, &mut self.leader.timers, of);
        let config = entry.config.clone();
        context.store.expire_before_reading(context.now, of);
        context.store.set_compression(of, config.is_compressed());
        self.names.entry(number).or_default().insert(config.name.as_bytes().into(), of);
        if context.is_replica(of) {
            self.leader.answers.open_replica(number, &config.name, of);
        }
        if !context.server.options.is_importing {
            self.resubscribe(context, number, of, None, Some(&config));
            self.configure_sourcing(context, of, occasion);
        }
        self.note_growth(of);
        self.warn_of_deferred_interest(context, of);
        self.begin_ttl_scan(context, of);
        self.open_remaining_consumers(context, of);
    }
}
