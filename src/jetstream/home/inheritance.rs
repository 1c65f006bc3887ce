//! Candidates: streams that were imported from one node of a cluster of nats-server, and are not served.
//!
//! The one that the cluster chooses (`cluster/succession`) gets the consumers of its [`Inheritance`], and then the record
//! with its number. A crash in between leaves a candidate with some consumers, and the next attempt adds the others.

use std::collections::HashSet;

use super::assignments::Assigned;
use super::consumers::start::StartSearch;
use super::{Context, Home, Task};
use crate::base::server_id::ServerId;
use crate::jetstream::api::archive::ConsumerState;
use crate::jetstream::api::config::consumer::{ConsumerConfig, DeliverPolicy};
use crate::jetstream::api::config::stream::RetentionPolicy;
use crate::jetstream::api::time::WireTime;
use crate::jetstream::cluster::{Assignment, HomeReport, Inheritance, InheritedConsumer};
use crate::jetstream::records::{ConsumerRecord, KnownConsumer, Recorded, StreamRecord};
use crate::storage::consumer::Origin;
use crate::storage::log::{Pending, StreamId};
use crate::storage::store::Search;
use crate::storage::stream::{self, Retention};

/// What a chosen candidate has to read before it gets its consumers.
#[derive(Debug, Default)]
pub(super) struct Preparation {
    is_queue: bool,
    waiting: Vec<InheritedConsumer>,
    /// With the places where those without a state begin.
    ready: Vec<(InheritedConsumer, Origin)>,
    /// How far that has come for the last one that waits.
    search: Searching,
}

#[derive(Debug, Default)]
struct Searching {
    start: StartSearch,
    /// For each filter.
    cursors: Vec<u64>,
}

impl Home {
    /// Gives a stream what this server has inherited of it, if anything. Returns whether that is done.
    pub(super) fn inherit(&mut self, context: &mut Context<'_>, assignment: &Assignment) -> bool {
        let is_own = |inheritance: &&Inheritance| inheritance.heir == ServerId::of(&context.server.name);
        let Some(inheritance) = assignment.inheritance.as_deref().filter(is_own) else { return true };
        let Assignment { account, config, number, .. } = assignment;
        if let Some(of) = self.streams.assignments.find(*number) {
            if context.is_flushed(self.streams.assignments[of].inherited) {
                context.report(HomeReport::Inherited(*number));
            }
            return true;
        }
        let of = match self.streams.candidate(account, &config.name) {
            Some((of, salt)) if salt == inheritance.salt => of,
            other if inheritance.is_empty && assignment.members_version == 0 => {
                other.into_iter().for_each(|(of, _)| _ = self.remove_stream(context, of));
                self.create_candidate(context, assignment, inheritance.salt)
            }
            _ => {
                tracing::error!(
                    "JetStream stream '{account} > {}' is not served: this server has lost the copy chosen for the import; \
                     delete the stream, and restore it from a backup",
                    config.name
                );
                return true;
            }
        };
        let is_new = !self.preparations.contains_key(&of);
        self.preparations.entry(of).or_insert_with(|| Preparation {
            is_queue: config.retention == RetentionPolicy::WorkQueue,
            waiting: inheritance.consumers.iter().rev().cloned().collect(),
            ..Preparation::default()
        });
        if !self.prepare(context, of) {
            self.agenda.tasks.extend(is_new.then_some(Task::Prepare(of)));
            return false;
        }
        let consumers = self.preparations.remove(&of).map(|preparation| preparation.ready).unwrap_or_default();
        let inherited = self.take_over(context, of, assignment, consumers);
        self.streams.assignments.insert(of, Assigned { inherited, ..Assigned::new(*number) });
        true
    }

    /// Deletes a candidate that was not chosen. The cluster has a stream of its name if it `is_listed`.
    pub(super) fn disown(
        &mut self,
        context: &mut Context<'_>,
        (account, name): (&str, &str),
        salt: u64,
        is_listed: bool,
    ) {
        let Some((of, _)) = self.streams.candidate(account, name).filter(|(_, own)| *own == salt) else { return };
        let dropped = format!("JetStream stream '{account} > {name}': the copy that was imported here is dropped");
        if is_listed {
            tracing::info!("{dropped}, as the cluster has another");
        } else {
            tracing::warn!("{dropped}, as the cluster does not have the stream");
        }
        self.preparations.remove(&of);
        self.remove_stream(context, of);
    }

    fn create_candidate(&mut self, context: &mut Context<'_>, assignment: &Assignment, salt: u64) -> StreamId {
        let Assignment { account, config, created, .. } = assignment;
        let recorded = Recorded { salt: Some(salt), is_candidate: true, ..Recorded::default() };
        let record = StreamRecord { account, created: *created, config, recorded };
        let (of, _) = context.create_stream(config.engine(None), &record);
        self.open_assigned(context, of);
        of
    }

    /// Goes on with a preparation. Returns whether there is nothing more to do.
    pub(super) fn prepare(&mut self, context: &mut Context<'_>, of: StreamId) -> bool {
        let Some(Preparation { is_queue, waiting, ready, search }) = self.preparations.get_mut(&of) else {
            return true;
        };
        while let Some(consumer @ InheritedConsumer { config, state, .. }) = waiting.last() {
            let origin = match state {
                Some(state) if *is_queue => {
                    remove_done_jobs(context, of, config, state, search).map(|()| Origin::default())
                }
                Some(_) => Some(Origin::default()),
                None => search.start.attempt(&mut context.store, of, &start_of(consumer)),
            };
            let Some(origin) = origin else { return false };
            ready.extend(waiting.pop().map(|consumer| (consumer, origin)));
            *search = Searching::default();
        }
        true
    }

    /// Makes a candidate the stream of an assignment. Returns what commits that.
    fn take_over(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        assignment: &Assignment,
        consumers: Vec<(InheritedConsumer, Origin)>,
    ) -> Pending {
        let Assignment { ref account, ref config, created, number, revision, .. } = *assignment;
        let mut entry = self.streams.remove(of).expect("the caller has found the candidate");
        entry.charge.set(context.server, 0);
        // When it gets its retention back, the store removes what these consumers have no interest in.
        let unswept = stream::Config { retention: Retention::Limits, ..context.draft(of).config().clone() };
        let engine = config.engine(Some(unswept.first_seq));
        context.update_stream(of, unswept, &entry.record().encode());
        let known =
            context.store.consumers(of).filter_map(|key| KnownConsumer::decode(context.store.consumer_meta(key)?));
        let known: HashSet<_> = known.map(|known| known.name).collect();
        for (InheritedConsumer { created, config: consumer, state }, origin) in consumers {
            let (name, engine) = (&consumer.name, consumer.engine());
            let meta = &ConsumerRecord::new(name, created, &consumer).encode();
            let progress = state.map(|state| state.progress(&engine));
            let made = match &progress {
                _ if known.contains(name) => continue,
                Some(progress) => context.resume_consumer(of, engine, progress, meta),
                None => context.create_consumer(of, engine, origin, meta),
            };
            if let Err(why) = made {
                let stream = &config.name;
                tracing::error!(
                    "JetStream consumer '{account} > {stream} > {name}' is left out: {why}; create it again"
                );
            }
        }
        let recorded = Recorded {
            salt: entry.recorded.salt,
            restored: entry.recorded.restored,
            began: (engine.is_memory() && config.mirror.is_none()).then(|| context.now.time()),
            number: Some(number),
            revision: Some(revision),
            ..Recorded::default()
        };
        let record = StreamRecord { account, created, config, recorded };
        let updated = context.update_stream(of, engine, &record.encode());
        tracing::info!("JetStream stream '{account} > {}' of the former cluster goes on from here", config.name);
        self.open_assigned(context, of);
        updated
    }
}

/// What says where a consumer without a state begins. nats-server may have ended before it has recorded what was new to one.
fn start_of(InheritedConsumer { created, config, .. }: &InheritedConsumer) -> ConsumerConfig {
    let mut config = config.clone();
    if config.deliver_policy == DeliverPolicy::New && !config.mem_storage {
        (config.deliver_policy, config.opt_start_time) = (DeliverPolicy::ByStartTime, WireTime(Some(*created)));
    }
    config
}

/// Removes the jobs that a consumer has acknowledged on another node, or so late that this one still has them. `None` if
/// something has to be read first.
fn remove_done_jobs(
    context: &mut Context<'_>,
    of: StreamId,
    config: &ConsumerConfig,
    state: &ConsumerState,
    search: &mut Searching,
) -> Option<()> {
    // A job that has come too often stays in its queue, and nats-server may have forgotten that it was not acknowledged.
    if config.max_deliver > 0 || config.copies() {
        return Some(());
    }
    let all = config.filters().next().is_none().then_some(">");
    let filters = Vec::from_iter(config.filters().map(String::as_str).chain(all));
    search.cursors.resize(filters.len(), 0);
    for (filter, from) in filters.into_iter().zip(&mut search.cursors) {
        while *from <= state.delivered.stream_seq {
            let seq = match context.store.first_match(of, filter.as_bytes(), from) {
                Search::Found(seq) if seq <= state.delivered.stream_seq => seq,
                Search::Later => return None,
                Search::Found(_) | Search::Nothing | Search::Failed(_) => break,
            };
            let is_done = !state.pending.contains_key(&seq) && !state.redelivered.contains_key(&seq);
            if is_done {
                _ = context.store.remove(context.now, of, seq);
            }
            *from = seq + 1;
        }
    }
    Some(())
}
