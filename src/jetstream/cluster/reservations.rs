//! What a stream gives up stays reserved until the request that has taken it away is answered: its name and subjects after a deletion,
//! its former subjects after an update. A request that wants them waits undecided at a [barrier](crate::jetstream::update_barriers).
//!
//! A server that has not heard of the change still acknowledges publishes. Those race with the change, and cannot be meant for a
//! successor. A deletion waits for [`DELETE_NS`] at most, and a server that stores later sets the stream aside. After an update that
//! fails for want of an answer, the stream keeps what it stores, and is set aside if it is deleted before its server has heard.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use super::directory::StreamRecord;
use super::leader::Draft;
use super::peers::Peers;
use super::pending_requests::{CHANGE_NS, PendingRequest, Purpose};
use super::{Assignment, Cluster, MetaContext};
use crate::base::clock::Time;
use crate::base::server_id::ServerId;
use crate::base::subject::OverlapSet;
use crate::base::work;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::document;
use crate::jetstream::api::requests::RestoreRequest;
use crate::jetstream::api::subjects::Call;
use crate::jetstream::home::Request;
use crate::jetstream::update_barriers::BarrierId;

/// How long a deletion waits for a server that seems to be online.
pub(super) const DELETE_NS: i64 = 1_500_000_000;
/// How far a server's clock may be behind that of the meta leader.
const SKEW_NS: i64 = 500_000_000;
/// A server that hears of a change later than this has missed it.
const LATE_NS: i64 = DELETE_NS - SKEW_NS;
/// Longer subjects are compared by so many tokens.
const TOKENS_MAX: usize = 16;

/// The subjects that streams have given up under this meta leader.
#[derive(Debug, Default)]
pub(super) struct ReservedSubjects {
    /// Of the latest deletions, by time and number.
    deleted: BTreeMap<(Time, u64), Vec<String>>,
    /// By account. Each lasts as long as the pending request of its update.
    updated: BTreeMap<String, Vec<Weak<Reservation>>>,
}

/// The subjects that an update has removed.
#[derive(Debug)]
pub(super) struct Reservation {
    number: u64,
    name: String,
    subjects: Vec<String>,
}

impl ReservedSubjects {
    pub(super) fn add_deleted(&mut self, now: Time, deleted: &Assignment) {
        self.deleted = self.deleted.split_off(&(now - DELETE_NS, 0));
        self.deleted.insert((now, deleted.number), deleted.config.subjects.clone());
    }

    /// `None` if the update keeps all subjects.
    pub(super) fn add_updated(&mut self, former: &Assignment, update: &StreamConfig) -> Option<Arc<Reservation>> {
        let ((account, name), subjects) = (former.name(), Vec::from_iter(former.removed_subjects(update).cloned()));
        if subjects.is_empty() {
            return None;
        }
        let reservation = Arc::new(Reservation { number: former.number, name, subjects });
        let all = self.updated.entry(account).or_default();
        all.retain(|it| it.strong_count() > 0);
        all.push(Arc::downgrade(&reservation));
        Some(reservation)
    }
}

/// The subjects that a request would give its stream.
fn wanted_subjects(name: &str, request: &Request<'_>) -> OverlapSet {
    let config = match request.call {
        Call::RestoreStream(_) => {
            document::read(request.passed.payload, false).ok().map(|it: RestoreRequest| it.config)
        }
        _ => document::read_only(request.passed.payload, "subjects"),
    };
    let named = config.map(|it| it.subjects).filter(|it| !it.is_empty()).unwrap_or_else(|| vec![name.to_owned()]);
    let mut subjects = OverlapSet::default();
    for subject in &named {
        match subject.match_indices('.').nth(TOKENS_MAX - 1) {
            Some((end, _)) => subjects.insert(format!("{}.>", &subject[..end]).as_bytes()),
            None => subjects.insert(subject.as_bytes()),
        }
    }
    subjects
}

/// The servers that a deletion waits for. One that its tombstone does not call absent counts on the whole wait, even if its link is lost.
pub(super) fn awaited_servers(
    peers: &Peers,
    draft: &Draft,
    number: u64,
    record: &StreamRecord,
) -> impl Iterator<Item = ServerId> {
    draft.unconfirmed(number).filter(move |server| {
        matches!(record, StreamRecord::Tombstone { absent, .. } if peers.is_online(*server) || !absent.contains(server))
    })
}

/// From when on a deleted stream may have had a successor that this server did not know of. That includes a start without the cluster,
/// since a restored volume may be older than any tombstone.
pub(super) fn absent_since(context: &MetaContext<'_>, me: ServerId, record: &StreamRecord) -> Option<Time> {
    let missed = match record {
        StreamRecord::Tombstone { absent, deleted_at, .. } if absent.contains(&me) => *deleted_at,
        StreamRecord::Tombstone { deleted_at, .. } => {
            deleted_at.map(|at| at + LATE_NS).filter(|late| *late < context.now.time())
        }
        StreamRecord::Assigned { .. } => None,
    };
    missed.into_iter().chain(context.log.unconfirmed_since()).min()
}

/// When this server has heard late that streams have given up subjects, by their numbers.
#[derive(Debug, Default)]
pub(super) struct MissedUpdates(BTreeMap<u64, Time>);

impl MissedUpdates {
    /// Takes a change of the directory. For a stream that was deleted before this server heard of such an update, returns from when on
    /// those subjects may have had a successor.
    pub(super) fn follow(
        &mut self,
        now: Time,
        number: u64,
        old: Option<&StreamRecord>,
        new: Option<&StreamRecord>,
    ) -> Option<Time> {
        let narrowed_at = new.and_then(StreamRecord::narrowed_at);
        if old.is_some_and(|old| old.narrowed_at() != narrowed_at) && narrowed_at.is_some_and(|at| at + LATE_NS < now) {
            self.0.insert(number, now);
        }
        if new.and_then(StreamRecord::assignment).is_some() {
            return None;
        }
        let heard_at = self.0.remove(&number)?;
        let StreamRecord::Tombstone { deleted_at: Some(deleted_at), .. } = new? else { return None };
        // It may have missed earlier updates too, which were still pending.
        narrowed_at.filter(|_| *deleted_at < heard_at + SKEW_NS).map(|at| at - CHANGE_NS)
    }
}

impl Cluster {
    /// A stream that still reserves the name or a subject that a request asks for.
    pub(in crate::jetstream) fn predecessor(&self, now: Time, account: &str, request: &Request<'_>) -> Option<u64> {
        let (Call::CreateStream(wanted) | Call::UpdateStream(wanted) | Call::RestoreStream(wanted)) = request.call
        else {
            return None;
        };
        let draft = &self.leader.as_ref()?.draft;
        let (asked, mut steps) = (LazyCell::new(|| wanted_subjects(wanted, request)), work::STEP as usize);
        // Too many subjects count as overlapping, and so do those that another meta leader has deleted.
        let mut overlap = |subjects: &Vec<String>| {
            steps = steps.saturating_sub(subjects.len().max(1));
            steps == 0 || subjects.iter().any(|it| asked.overlaps_within(it.as_bytes(), &mut steps) != Some(false))
        };
        let ReservedSubjects { deleted, updated } = &draft.reserved_subjects;
        // The clock of the last meta leader may have been ahead.
        let mut recent = draft.directory.deleted_between(account, now - DELETE_NS, now + DELETE_NS);
        let tombstone = recent.find(|&(number, record)| {
            let StreamRecord::Tombstone { name, servers, absent, deleted_at: Some(at), .. } = record else {
                return false;
            };
            // Absent servers that may still serve it keep what they store from then on, by their own clocks.
            let awaits_clocks = 2 * absent.len() >= servers.len() && now < *at + SKEW_NS;
            (awaits_clocks || awaited_servers(&self.peers, draft, number, record).next().is_some())
                && (name == wanted || deleted.get(&(*at, number)).is_none_or(&mut overlap))
        });
        let mut updates = updated.get(account).into_iter().flatten().filter_map(Weak::upgrade);
        let is_reserving = |it: &Arc<Reservation>| {
            it.name != wanted && draft.directory.record(it.number).is_some() && overlap(&it.subjects)
        };
        let found = tombstone.map(|(number, _)| number).or_else(|| Some(updates.find(is_reserving)?.number));
        work::count_undivided(work::STEP as usize - steps);
        found
    }

    /// Lets a barrier pass when the reservation of a [predecessor](Self::predecessor) may have ended.
    pub(in crate::jetstream) fn await_predecessor(
        &mut self,
        context: &mut MetaContext<'_>,
        id: BarrierId,
        number: u64,
    ) {
        let draft = &self.leader.as_ref().expect("it has found the predecessor").draft;
        let record = draft.directory.record(number).expect("it was just found").clone();
        let request = PendingRequest { number, record, purpose: Purpose::Predecessor(id) };
        self.pending_requests.begin(context, &self.peers, draft, request);
    }
}
