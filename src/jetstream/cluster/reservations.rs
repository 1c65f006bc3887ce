//! What a stream gives up stays reserved while a server that has not heard of it may acknowledge publishes, so none of those can be meant
//! for a successor. A request that would make one waits undecided at a [barrier](crate::jetstream::update_barriers).
//!
//! The subjects that an update removes stay in the assignment until the stream's leader answers. If it does not, the successor is refused.
//! A deletion frees name and subjects after [`DELETE_NS`] at the latest, and a server that stores later sets the stream aside.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use super::directory::StreamRecord;
use super::leader::{Draft, Leader};
use super::peers::Peers;
use super::pending_requests::{PendingRequest, Purpose};
use super::{Assignment, Cluster, MetaContext};
use crate::base::clock::{Tick, Time};
use crate::base::server_id::ServerId;
use crate::base::subject::OverlapSet;
use crate::base::work;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::document;
use crate::jetstream::api::limits::COMPARISONS_MAX;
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
/// How often the meta leader looks for streams to ask, while any has former subjects.
const CONFIRM_NS: i64 = 500_000_000;
/// Longer subjects are compared with those of deleted streams by so many tokens.
const TOKENS_MAX: usize = 16;
/// A stream with so many bytes of former subjects gives up no more.
const FORMER_BYTES_MAX: usize = 256 << 10;
/// What each takes in the record beside its text.
const FORMER_OVERHEAD_BYTES: usize = 24;

/// The streams that this meta leader has deleted lately, by time and number.
#[derive(Debug, Default)]
pub(super) struct ReservedSubjects(BTreeMap<(Time, u64), DeletedStream>);

#[derive(Debug)]
struct DeletedStream {
    subjects: Vec<String>,
    /// The fewest that it can have had: a move may have ended.
    voters: usize,
}

impl ReservedSubjects {
    pub(super) fn add_deleted(&mut self, now: Time, deleted: &Assignment) {
        let subjects = deleted.config.subjects.iter().chain(deleted.former_subjects.keys());
        self.0 = self.0.split_off(&(now - DELETE_NS, 0));
        let voters = deleted.voters().len().min(deleted.destination().len());
        let stream = DeletedStream { subjects: subjects.cloned().collect(), voters };
        self.0.insert((now, deleted.number), stream);
    }
}

pub(super) fn may_reserve_more(stream: &Assignment) -> bool {
    stream.former_subjects.keys().map(|it| it.len() + FORMER_OVERHEAD_BYTES).sum::<usize>() < FORMER_BYTES_MAX
}

/// The subjects that a request would give its stream.
fn wanted_subjects(name: &str, request: &Request<'_>) -> Vec<String> {
    let config = match request.call {
        Call::RestoreStream(_) => {
            document::read(request.passed.payload, false).ok().map(|it: RestoreRequest| it.config)
        }
        _ => document::read_only(request.passed.payload, &["subjects", "mirror", "sources"]),
    };
    let is_explicit = |it: &StreamConfig| !it.subjects.is_empty() || it.origins().next().is_some();
    config.filter(is_explicit).map_or_else(|| vec![name.to_owned()], |it| it.subjects)
}

fn shortened(subject: &str) -> String {
    let end = subject.match_indices('.').nth(TOKENS_MAX - 1);
    end.map_or_else(|| subject.to_owned(), |(end, _)| format!("{}.>", &subject[..end]))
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
    /// A stream that still reserves the name or a subject that a request asks for.
    pub(in crate::jetstream) fn predecessor(&self, now: Time, account: &str, request: &Request<'_>) -> Option<u64> {
        let (Call::CreateStream(wanted) | Call::UpdateStream(wanted) | Call::RestoreStream(wanted)) = request.call
        else {
            return None;
        };
        let draft = &self.leader.as_ref()?.draft;
        let (subjects, mut steps) = (LazyCell::new(|| wanted_subjects(wanted, request)), work::STEP as usize);
        let asked = LazyCell::new(|| OverlapSet::from_iter(subjects.iter().map(|it| shortened(it))));
        // Too many subjects count as overlapping, and so do those that another meta leader has deleted.
        let mut overlap = |DeletedStream { subjects, .. }: &DeletedStream| {
            steps = steps.saturating_sub(subjects.len().max(1));
            steps == 0 || subjects.iter().any(|it| asked.overlaps_within(it.as_bytes(), &mut steps) != Some(false))
        };
        // The clock of the last meta leader may have been ahead.
        let mut recent = draft.directory.deleted_between(account, now - DELETE_NS, now + DELETE_NS);
        let tombstone = recent.find(|&(number, record)| {
            let StreamRecord::Tombstone { name, absent, deleted_at: Some(at), .. } = record else {
                return false;
            };
            let deleted = draft.reserved_subjects.0.get(&(*at, number));
            // Absent servers that may still serve it keep what they store from then on, by their own clocks.
            let awaits_clocks = 2 * absent.len() >= deleted.map_or(1, |it| it.voters) && now < *at + SKEW_NS;
            (awaits_clocks || awaited_servers(&self.peers, draft, number, record).next().is_some())
                && (name == wanted || deleted.is_none_or(&mut overlap))
        });
        // These do not expire, so they are compared as far as the catalog compares.
        let mut more_steps = COMPARISONS_MAX;
        let is_wanted = |(stream, former): &(&Assignment, &OverlapSet)| {
            more_steps = more_steps.saturating_sub(subjects.len().max(1));
            stream.config.name != wanted
                && subjects
                    .iter()
                    .any(|it| more_steps == 0 || former.overlaps_within(it.as_bytes(), &mut more_steps) != Some(false))
        };
        let found = tombstone
            .map(|(number, _)| number)
            .or_else(|| Some(draft.directory.narrowed(account).find(is_wanted)?.0.number));
        work::count_undivided((work::STEP as usize - steps) + (COMPARISONS_MAX - more_steps));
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

    /// Asks for the updates whose answers this meta leader has missed. Returns when it looks again.
    pub(super) fn confirm_updates(&mut self, context: &mut MetaContext<'_>) -> Option<Tick> {
        let Leader { draft, confirmations_due, .. } = self.leader.as_mut()?;
        let mut narrowed = draft.directory.all_narrowed().peekable();
        narrowed.peek()?;
        if confirmations_due.is_none_or(|due| due <= context.now.tick()) {
            *confirmations_due = Some(context.now.tick() + CONFIRM_NS);
            // A stream applies the assignment that it is asked with, so that is the committed one.
            for record in narrowed.filter_map(|number| self.directory.record(number)) {
                if let Some(stream) = record.assignment().filter(|it| !it.former_subjects.is_empty())
                    && self.peers.leaders(stream).next().is_some()
                    && !self.pending_requests.asks_for(stream)
                {
                    let (number, record) = (stream.number, record.clone());
                    let request = PendingRequest { number, record, purpose: Purpose::Confirm };
                    self.pending_requests.begin(context, &self.peers, draft, request);
                }
            }
        }
        *confirmations_due
    }

    /// The leader of a stream has answered a question.
    pub(super) fn free_subjects(&mut self, context: &mut MetaContext<'_>, ticket: u64) {
        let Some((leader, (number, revision))) = self.leader.as_mut().zip(self.pending_requests.asked_revision(ticket))
        else {
            return;
        };
        let stream = leader.draft.directory.assignment(number);
        if stream.is_some_and(|it| it.former_subjects.values().any(|removed| *removed <= revision)) {
            let (_, mut session) = leader.split(context, &self.peers);
            session.amend(number, |it| it.former_subjects.retain(|_, removed| *removed > revision));
            self.pending_requests.release_successors(context, number);
        }
    }
}
