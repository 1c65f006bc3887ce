//! A deleted stream keeps its name and subjects until its servers have confirmed the deletion, or for [`DELETE_NS`].
//!
//! A server that has not heard of the deletion still acknowledges publishes. Within that time they race with the deletion, and go with
//! the stream. None of them can be meant for a successor, since a request that would make one waits undecided at a
//! [barrier](crate::jetstream::update_barriers). A server that hears too late sets aside what it has stored.

use super::directory::StreamRecord;
use super::leader::Draft;
use super::peers::Peers;
use super::pending_requests::{PendingRequest, Purpose};
use super::{Cluster, MetaContext};
use crate::base::clock::Time;
use crate::base::server_id::ServerId;
use crate::base::subject::overlaps;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::document;
use crate::jetstream::api::subjects::Call;
use crate::jetstream::home::Request;
use crate::jetstream::update_barriers::BarrierId;

/// How long a deletion waits for a server that seems to be online.
pub(super) const DELETE_NS: i64 = 1_500_000_000;
/// A server that hears of a deletion later than this has missed it. The rest of the wait allows for its clock and for a busy home.
const LATE_NS: i64 = 1_000_000_000;
const SUBJECTS_MAX: usize = 8;
const SUBJECT_BYTES_MAX: usize = 128;

/// The subjects of a stream. `None` stands for all, where they are unknown or too many to keep and compare.
#[derive(Clone, Debug, Default)]
pub(super) struct ReservedSubjects(Option<Vec<String>>);

impl ReservedSubjects {
    pub(super) fn new(subjects: &[String]) -> Self {
        let are_few = subjects.len() <= SUBJECTS_MAX && subjects.iter().all(|it| it.len() <= SUBJECT_BYTES_MAX);
        Self(are_few.then(|| subjects.to_vec()))
    }

    fn of_request(name: &str, request: &Request<'_>) -> Self {
        match document::read_only::<StreamConfig>(request.passed.payload, "subjects") {
            _ if matches!(request.call, Call::RestoreStream(_)) => Self(None),
            Some(config) if !config.subjects.is_empty() => Self::new(&config.subjects),
            _ => Self::new(&[name.to_owned()]),
        }
    }

    fn overlap(&self, other: &Self) -> bool {
        let Some((own, others)) = self.0.as_ref().zip(other.0.as_ref()) else { return true };
        own.iter().any(|a| others.iter().any(|b| overlaps(a.as_bytes(), b.as_bytes())))
    }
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
        StreamRecord::Tombstone { servers, deleted_at, .. } => {
            // Any other is as a rule a slow follower, with what its leader stored before the deletion was committed.
            let membership = &context.server.membership;
            let has_far_voters = membership.elsewhere.iter().any(|(_, cluster)| !membership.edges.contains(cluster));
            let may_serve_apart = servers.len() == 1 || has_far_voters;
            let missed = deleted_at.filter(|at| *at + LATE_NS < context.now.time());
            missed.map(|at| if may_serve_apart { at } else { at + DELETE_NS })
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
        let asked = std::cell::LazyCell::new(|| ReservedSubjects::of_request(wanted, request));
        // The clock of the last meta leader may have been ahead.
        let mut recent = draft.directory.deleted_between(account, now - DELETE_NS, now + DELETE_NS);
        let (number, _) = recent.find(|(number, record)| {
            matches!(record, StreamRecord::Tombstone { name, subjects, .. } if name == wanted || subjects.overlap(&asked))
                && awaited_servers(&self.peers, draft, *number, record).next().is_some()
        })?;
        Some(number)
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
