//! A deleted stream keeps its name and subjects until its servers have confirmed the deletion, or for [`DELETE_NS`].
//!
//! A server that has not heard of the deletion still acknowledges publishes. Within that time they race with the deletion, and go with
//! the stream. None of them can be meant for a successor, since a request that would make one waits undecided at a
//! [barrier](crate::jetstream::update_barriers). A server that hears too late sets aside what it has stored.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use super::directory::StreamRecord;
use super::leader::Draft;
use super::peers::Peers;
use super::pending_requests::{PendingRequest, Purpose};
use super::{Assignment, Cluster, MetaContext};
use crate::base::clock::Time;
use crate::base::server_id::ServerId;
use crate::base::subject::OverlapSet;
use crate::base::work;
use crate::jetstream::api::document;
use crate::jetstream::api::limits::SUBJECT_BYTES_MAX;
use crate::jetstream::api::requests::RestoreRequest;
use crate::jetstream::api::subjects::Call;
use crate::jetstream::home::Request;
use crate::jetstream::update_barriers::BarrierId;

/// How long a deletion waits for a server that seems to be online.
pub(super) const DELETE_NS: i64 = 1_500_000_000;
/// A server keeps what it stores later than this after a deletion. The rest of the wait allows for its clock and for a busy home.
const LATE_NS: i64 = 1_000_000_000;

/// The subjects of the streams that this meta leader has deleted lately, by time and number.
#[derive(Debug, Default)]
pub(super) struct ReservedSubjects(BTreeMap<(Time, u64), Vec<String>>);

impl ReservedSubjects {
    pub(super) fn add(&mut self, now: Time, deleted: &Assignment) {
        self.0 = self.0.split_off(&(now - DELETE_NS, 0));
        self.0.insert((now, deleted.number), deleted.config.subjects.clone());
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
    named.iter().map(String::as_bytes).filter(|it| it.len() <= SUBJECT_BYTES_MAX).for_each(|it| subjects.insert(it));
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

impl Cluster {
    /// The latest deleted stream that still has the name or a subject that a request asks for.
    pub(in crate::jetstream) fn predecessor(&self, now: Time, account: &str, request: &Request<'_>) -> Option<u64> {
        let (Call::CreateStream(wanted) | Call::UpdateStream(wanted) | Call::RestoreStream(wanted)) = request.call
        else {
            return None;
        };
        let draft = &self.leader.as_ref()?.draft;
        let (asked, mut steps) = (LazyCell::new(|| wanted_subjects(wanted, request)), work::STEP as usize);
        // The clock of the last meta leader may have been ahead.
        let mut recent = draft.directory.deleted_between(account, now - DELETE_NS, now + DELETE_NS);
        let found = recent.find(|&(number, record)| {
            let StreamRecord::Tombstone { name, deleted_at: Some(at), .. } = record else { return false };
            // Subjects that another leader has deleted, or too many, count as overlapping.
            let overlap = |subjects: &Vec<String>| {
                steps = steps.saturating_sub(subjects.len());
                steps == 0 || subjects.iter().any(|it| asked.overlaps_within(it.as_bytes(), &mut steps) != Some(false))
            };
            awaited_servers(&self.peers, draft, number, record).next().is_some()
                && (name == wanted || draft.reserved_subjects.0.get(&(*at, number)).is_none_or(overlap))
        });
        work::count_undivided(work::STEP as usize - steps);
        found.map(|(number, _)| number)
    }

    /// Lets a barrier pass when the deletion of a [predecessor](Self::predecessor) has ended.
    pub(in crate::jetstream) fn await_deletion(&mut self, context: &mut MetaContext<'_>, id: BarrierId, number: u64) {
        let draft = &self.leader.as_ref().expect("it has found the predecessor").draft;
        let record = draft.directory.record(number).expect("it was just found").clone();
        self.pending_requests.begin(
            context,
            &self.peers,
            draft,
            PendingRequest { number, record, purpose: Purpose::Predecessor(id) },
        );
    }
}
