//! Pull requests that go on under the next leader: this one tells the cluster which of them wait.
//!
//! It does so a moment after they have changed, so a request that is served at once costs nothing. The requests of its own
//! clients are told only at a handover after which those stay connected: else jobs would be sent to a server that has gone.
//! Those that came through an import are never told, as the next leader would not see their clients leave.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use super::pull::{PullInbox, status};
use super::{ConsumerHandler, Consumers};
use crate::base::clock::Tick;
use crate::base::cluster_version::ClusterVersion;
use crate::jetstream::cluster::{HomeReport, PullChange, PullChanges, WaitingPull};
use crate::jetstream::home::Context;
use crate::jetstream::home::assignments::Assignments;
use crate::jetstream::home::leadership::LEADERSHIP_CHANGE;
use crate::storage::consumer::Consumer;
use crate::storage::log::StreamId;
use crate::storage::store::ConsumerKey;

const DELAY_NS: i64 = 5_000_000;
/// So many are handed over, in one turn that other tenants wait for. Clients are told to repeat the others.
const HANDED_OVER_MAX: usize = 8192;
const REPLY_BYTES_MAX: usize = 256;

/// Those of one home.
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct SharedPulls {
    /// For each consumer of a replica that has requests: those that were told, and how many messages they wanted then.
    told: BTreeMap<ConsumerKey, BTreeMap<u64, NonZeroU32>>,
    changed: BTreeSet<ConsumerKey>,
    due: Option<Tick>,
}

impl SharedPulls {
    /// A consumer of a replica has got a request.
    pub(super) fn watch(&mut self, key: ConsumerKey) {
        self.told.entry(key).or_default();
    }

    /// The requests of a consumer may have changed.
    #[inline]
    pub(super) fn touch(&mut self, now: Tick, key: ConsumerKey) {
        if self.told.contains_key(&key) {
            self.changed.insert(key);
            self.due.get_or_insert(now + DELAY_NS);
        }
    }

    fn consumers_of(&self, stream: StreamId) -> Vec<ConsumerKey> {
        let [first, last] = [0, u32::MAX].map(|number| ConsumerKey { stream, number });
        self.told.range(first..=last).map(|(key, _)| *key).collect()
    }
}

/// The reply subject of a request that can be told. Control characters would grow sixfold on their way.
fn shareable_reply(inbox: &PullInbox) -> Option<&str> {
    let is_plain = inbox.reply.len() <= REPLY_BYTES_MAX && !inbox.reply.iter().any(u8::is_ascii_control);
    (is_plain && !inbox.is_imported()).then(|| str::from_utf8(&inbox.reply).ok())?
}

fn consumer_seq_of(context: &Context<'_>, key: ConsumerKey) -> u64 {
    context.store.consumer(key).map_or(0, |consumer| consumer.info().delivered.consumer_seq)
}

impl Consumers {
    /// When [`Consumers::share_changed_pulls`] has something to do.
    pub(in crate::jetstream) fn pulls_due(&self) -> Option<Tick> {
        self.pulls.due
    }

    pub(in crate::jetstream::home) fn share_changed_pulls(
        &mut self,
        context: &mut Context<'_>,
        assignments: &Assignments,
    ) {
        if self.pulls.due.take_if(|due| *due <= context.now.tick()).is_some() {
            let changed = Vec::from_iter(std::mem::take(&mut self.pulls.changed));
            for keys in changed.chunk_by(|one, other| one.stream == other.stream) {
                self.share_pulls(context, assignments, keys, |inbox| inbox.is_remote);
            }
        }
    }

    /// Leaves the requests of a stream that delivers no more to its next leader.
    pub(in crate::jetstream::home) fn hand_over_pulls(
        &mut self,
        context: &mut Context<'_>,
        assignments: &Assignments,
        of: StreamId,
    ) {
        let (keys, stays) = (self.pulls.consumers_of(of), !context.groups.is_leaving());
        // All are told again: the successor may have joined since.
        self.revoke_pulls(context, assignments, of);
        let mut places = 0..HANDED_OVER_MAX;
        self.share_pulls(context, assignments, &keys, |inbox| (inbox.is_remote || stays) && places.next().is_some());
        for key in keys {
            let told = self.pulls.told.get_mut(&key).map(std::mem::take).unwrap_or_default();
            self.entries.get_mut(&key).into_iter().for_each(|it| it.requests.retain(|id, _| !told.contains_key(id)));
        }
    }

    /// Takes back what was told of a stream.
    pub(in crate::jetstream::home) fn revoke_pulls(
        &mut self,
        context: &mut Context<'_>,
        assignments: &Assignments,
        of: StreamId,
    ) {
        let keys = self.pulls.consumers_of(of);
        self.share_pulls(context, assignments, &keys, |_| false);
    }

    /// Tells what is new of the requests that `is_shared` selects, and that the others have ended. All `keys` are of one stream.
    fn share_pulls(
        &mut self,
        context: &mut Context<'_>,
        assignments: &Assignments,
        keys: &[ConsumerKey],
        is_shared: impl FnMut(&PullInbox) -> bool,
    ) {
        let pulls = self.take_pull_changes(context, keys, is_shared);
        if let Some(key) = keys.first().filter(|_| !pulls.is_empty()) {
            assignments.tell_pulls(context, key.stream, pulls, None);
        }
    }

    fn take_pull_changes(
        &mut self,
        context: &Context<'_>,
        keys: &[ConsumerKey],
        mut is_shared: impl FnMut(&PullInbox) -> bool,
    ) -> Vec<PullChange> {
        let mut pulls = Vec::new();
        let is_understood = context.server.membership.version >= ClusterVersion::PAUSES;
        for key in keys {
            let mut former = self.pulls.told.remove(key).unwrap_or_default();
            let consumer_seq = consumer_seq_of(context, *key);
            for (id, request) in context.store.consumer(*key).into_iter().flat_map(Consumer::waiting_requests) {
                let Some(entry) = self.entries.get(key) else { break };
                let told = self.pulls.told.entry(*key).or_default();
                let inbox = entry.requests.get(&id.0).filter(|inbox| is_understood && is_shared(inbox));
                let Some((inbox, reply)) = inbox.zip(inbox.and_then(shareable_reply)) else {
                    continue;
                };
                told.insert(id.0, request.batch);
                if former.remove(&id.0) != Some(request.batch) {
                    let (consumer, reply, heartbeat_ns) = (entry.name.to_string(), reply.to_owned(), inbox.beat);
                    let pull = WaitingPull { consumer, consumer_seq, reply, heartbeat_ns, request };
                    pulls.push(((key.number, id.0), Some(pull)));
                }
            }
            pulls.extend(former.into_keys().map(|id| ((key.number, id), None)));
        }
        pulls
    }
}

impl Assignments {
    fn tell_pulls(&self, context: &mut Context<'_>, of: StreamId, pulls: Vec<PullChange>, adopted: Option<u64>) {
        if let Some((assigned, term)) = self.get(of).zip(context.groups.term(of)) {
            let changes = PullChanges { number: assigned.number, term, at: context.now.tick(), pulls, adopted };
            context.report(HomeReport::Pulls(changes));
        }
    }
}

impl ConsumerHandler<'_> {
    /// Serves the requests that a former leader has left. If their news `is_late`, that of their adoption may have been missed.
    /// Then only the log can show that they still wait: their consumer has delivered nothing since. The others are ended.
    pub(in crate::jetstream::home) fn adopt_pulls(
        &mut self,
        context: &mut Context<'_>,
        account: &str,
        (number, term): (u64, u64),
        is_late: bool,
        pulls: Vec<WaitingPull>,
    ) {
        let of = self.streams.assignments.find(number);
        let Some((of, account)) = of.zip(context.server.accounts.number_of(account)) else { return };
        for WaitingPull { consumer, consumer_seq, reply, heartbeat_ns, request } in pulls {
            let key = self.streams.find_consumer(of, consumer.as_bytes());
            if key.is_some_and(|key| self.consumers.pull_totals.is_resumed(key, reply.as_bytes())) {
                continue;
            }
            key.into_iter().for_each(|key| self.consumers.pull_totals.count(key, reply.as_bytes(), request));
            let key = key.filter(|key| !is_late || consumer_seq_of(context, *key) == consumer_seq);
            // A pinned client is chosen anew.
            let key = key.filter(|key| self.consumers.entries[key].push.is_none() && !request.is_pinned);
            match key.and_then(|key| Some((key, context.store.pull(context.now, key, request).ok()??))) {
                Some((key, id)) => {
                    let inbox = PullInbox::remote(context.now.tick(), reply.into_bytes().into(), heartbeat_ns);
                    self.consumers.add_pull(context, &mut self.agenda.timers, key, id, inbox);
                }
                None => status(context.out, account, reply.as_bytes(), LEADERSHIP_CHANGE, ""),
            }
        }
        let pulls =
            self.consumers.take_pull_changes(context, &self.consumers.pulls.consumers_of(of), |inbox| inbox.is_remote);
        self.streams.assignments.tell_pulls(context, of, pulls, Some(term));
    }
}
