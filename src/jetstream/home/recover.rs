//! The streams of a log as they were when the store was closed, or cut off; and accounts that come and go.

use std::collections::HashSet;

use super::notes::Notes;
use super::operations::Operation;
use super::positions::Positions;
use super::publish::schedules::{self, Schedules};
use super::sourcing::Occasion;
use super::{Context, Home, StreamEntry};
use crate::auth::AccountNo;
use crate::config::DEFAULT_ACCOUNT;
use crate::jetstream::records::{KnownConsumer, KnownStream};
use crate::jetstream::start::KnownChannel;
use crate::storage::log::{Incarnation, LogId, Pending};
use crate::storage::store::{ConsumerKey, Store};

impl Home {
    /// Takes over the streams of a store that are `named`, with the deliver subjects that they share with others, and
    /// `channels` that are served as such. They are served when their accounts are known: [`Home::learn_accounts`].
    pub(in crate::jetstream) fn open<'a>(
        log: LogId,
        tag: u64,
        store: &Store,
        domain: Option<&str>,
        named: impl Fn(Incarnation) -> Option<HashSet<String>>,
        channels: impl Iterator<Item = &'a KnownChannel>,
    ) -> Self {
        let known = store.streams().filter_map(|of| Some((of, KnownStream::decode(store.stream_meta(of)?)?)));
        let (unfinished, known) = known.partition::<Vec<_>, _>(|(_, known)| known.is_restoring);
        // The record that is lost may be the one that has completed the restore.
        let is_certain = |of: &Incarnation| store.stream(*of).is_some_and(|stream| !stream.config().is_fallback);
        let schedule_notes = Notes::open(store, schedules::IDENTITY);
        let streams = known.into_iter().filter_map(|(of, known)| {
            let shared_subjects = named(of)?;
            let KnownStream { account, created, config, salt, .. } = known;
            let mut entry = StreamEntry::new(None, account.into(), config, created, domain);
            entry.salt = salt;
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
            schedule_notes,
            positions: Positions::open(store),
            unfinished: unfinished.into_iter().map(|(of, _)| of).filter(is_certain).collect(),
            grown: Vec::new(),
            leader: Default::default(),
            scratch: Vec::new(),
        }
    }

    /// Serves the streams of the accounts that there are now, and no others.
    pub(in crate::jetstream) fn learn_accounts(&mut self, context: &mut Context<'_>) {
        for of in std::mem::take(&mut self.unfinished) {
            context.store.force(context.now, Operation::DeleteStream(of));
        }
        let all = self.streams.keys().filter(|of| !self.leader.restores.has(**of)).copied();
        let all = all.collect::<Vec<Incarnation>>();
        for of in all {
            let Some(entry) = self.streams.get(&of) else { continue };
            let number = context.server.accounts.with_streams(&entry.account_name);
            if entry.account == number {
                continue;
            }
            let config = entry.config.clone();
            if let Some(old) = entry.account {
                self.ignore(context, old, of, &config.subjects, &[]);
                self.suspend_sourcing(context, of);
                if let Some(names) = self.names.get_mut(&old) {
                    names.remove(config.name.as_bytes());
                }
                for key in context.store.consumers(of).collect::<Vec<ConsumerKey>>() {
                    self.forget_consumer(context, key);
                }
            }
            match number {
                Some(number) => self.serve(context, of, number, Pending::NONE),
                None => {
                    if let Some(entry) = self.streams.get_mut(&of) {
                        entry.account = None;
                    }
                }
            }
        }
    }

    /// Serves a stream that the store has, and its consumers. It copies when `after` is committed.
    pub(super) fn serve(&mut self, context: &mut Context<'_>, of: Incarnation, number: AccountNo, after: Pending) {
        let entry = self.streams.get_mut(&of).expect("the caller has found the stream");
        entry.account = Some(number);
        entry.charge.assign_to(number);
        entry.schedules.await_next(context.now, &mut self.leader.timers, of);
        let config = entry.config.clone();
        context.store.set_compression(of, config.is_compressed());
        self.names.entry(number).or_default().insert(config.name.as_bytes().into(), of);
        if !context.server.options.is_importing {
            self.listen(context, number, of, &config.subjects, &[]);
            self.configure_sourcing(context, of, Occasion::Found(after));
        }
        self.note_growth(of);
        for key in context.store.consumers(of).collect::<Vec<ConsumerKey>>() {
            let known = context.store.consumer_meta(key).and_then(KnownConsumer::decode);
            let Some(KnownConsumer { name, created, config: of_consumer }) = known else { continue };
            if let Some(older) = self.find_consumer(of, name.as_bytes()) {
                // Damage has taken the record of its deletion.
                self.remove_consumer(context, older);
            }
            self.add_consumer(context, key, &name, of_consumer, created);
            if let Some(push) = self.consumers.get_mut(&key).and_then(|entry| entry.push.as_mut()) {
                push.is_told = true;
            }
        }
    }
}
