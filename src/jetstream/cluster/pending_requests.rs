//! Requests that the meta leader has decided, and that wait for the servers of their stream.
//!
//! A stream's leader answers the client itself, so that the answer follows its subscriptions on the route: a publish
//! right after the creation finds the stream. The meta leader gets a copy. Until then it asks each new leader.
//!
//! The client's subscription to the answer travels on another route than its request, and may be later. The stream's
//! leader waits for it, but not for long. If it does not know it by then, the meta leader sends the answer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::bridge;
use super::directory::StreamRecord;
use super::leader::Draft;
use super::messages::{Message, Question};
use super::peers::Peers;
use super::reservations::{DELETE_NS, awaited_servers};
use super::{Assignment, Fingerprint, MetaContext};
use crate::base::clock::Tick;
use crate::base::server_id::ServerId;
use crate::jetstream::api::answers::{self, Done, StreamInfo, StreamState};
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::time::WireTime;
use crate::jetstream::home::{Requester, post, shown_config};
use crate::jetstream::reply_address;
use crate::jetstream::update_barriers::{BarrierId, PASSED};

/// How long a stream may be without a leader before its creation or update is answered with an error.
const CHANGE_NS: i64 = 10_000_000_000;
/// How long a list or a successor waits for a stream: clients give up after five seconds.
const DESCRIBE_NS: i64 = 3_000_000_000;
/// How often a request looks whether a reservation has ended that no server confirms.
const RECHECK_NS: i64 = 100_000_000;

/// Pending requests. Further requests are refused.
const REQUESTS_MAX: usize = 200_000;

#[derive(Debug)]
pub(super) struct PendingRequest {
    pub(super) number: u64,
    pub(super) record: Arc<StreamRecord>,
    pub(super) purpose: Purpose,
}

#[derive(Debug)]
pub(super) enum Purpose {
    /// Also of a stream that exists.
    Create(Requester),
    Update(Requester),
    /// An update for a requester that may be of another account.
    Move(Requester),
    CancelMove(Requester),
    Restore(Requester),
    Delete(Requester),
    /// A [reservation](super::reservations) that holds up another request.
    Predecessor(BarrierId),
    /// Stands in for an update whose answer would have ended a reservation.
    Confirm,
    /// Of an update that is not decided yet. See [`Command::Barrier`](crate::jetstream::catalog::Command::Barrier).
    Barrier {
        id: BarrierId,
        update: Vec<Fingerprint>,
        token: u64,
        is_older: bool,
    },
    /// A part of one of the catalog's lists.
    Describe {
        gather: u64,
        index: u32,
    },
}

impl Purpose {
    pub(super) fn into_requester(self) -> Option<Requester> {
        match self {
            Self::Create(requester)
            | Self::Update(requester)
            | Self::Move(requester)
            | Self::CancelMove(requester)
            | Self::Restore(requester)
            | Self::Delete(requester) => Some(requester),
            Self::Predecessor(_) | Self::Confirm | Self::Barrier { .. } | Self::Describe { .. } => None,
        }
    }

    fn question(&self, reply: impl Fn(&Requester) -> Vec<u8>) -> Option<Question> {
        match self {
            Self::Create(requester) => Some(Question::Create(reply(requester))),
            Self::Update(requester) => Some(Question::Update(reply(requester))),
            Self::Restore(requester) => Some(Question::Restore(reply(requester))),
            Self::Move(_) => Some(Question::Update(Vec::new())),
            Self::CancelMove(_) => Some(Question::CancelMove),
            Self::Describe { .. } => Some(Question::Describe),
            Self::Barrier { update, token, is_older, .. } => {
                Some(Question::Barrier { update: update.clone(), token: *token, is_older: *is_older })
            }
            // Like a repeated creation, it is answered when the stream has the configuration.
            Self::Confirm => Some(Question::Create(Vec::new())),
            Self::Delete(_) | Self::Predecessor(_) => None,
        }
    }
}

/// A part of a list.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) gather: u64,
    pub(super) index: u32,
    /// The description, which is empty if the stream is not to be listed; or the name of a stream that is missing.
    pub(super) info: Result<String, String>,
}

#[derive(Debug)]
struct Running {
    request: PendingRequest,
    deadline: Tick,
    /// For a deletion, the servers that it waits for.
    awaited: Vec<ServerId>,
}

/// The pending requests. Those of clients go on when this server has ceased to lead.
#[derive(Debug, Default)]
pub(super) struct PendingRequests {
    running: BTreeMap<u64, Running>,
    /// Numbers of streams and deadlines, each with a ticket.
    by_stream: BTreeSet<(u64, u64)>,
    deadlines: BTreeSet<(Tick, u64)>,
    last_ticket: u64,
    /// For the catalog.
    pub(super) parts: Vec<Part>,
}

/// Why a stream cannot have a leader.
pub(super) fn unreachable(peers: &Peers, assignment: &Assignment) -> Option<ApiError> {
    // The destination counts once it has the stream, which only its group knows.
    let has_arrived = assignment.relocation.is_some() && peers.leaders(assignment).next().is_some();
    match peers.online(assignment.voters()) {
        _ if has_arrived => None,
        0 => Some(errors::STREAM_OFFLINE),
        online => (online <= assignment.voters().len() / 2).then_some(errors::UNAVAILABLE),
    }
}

impl PendingRequests {
    /// Tickets begin at a random number: an answer may be to what this server has asked before a restart.
    pub(super) fn new() -> Self {
        Self { last_ticket: fastrand::u64(..1 << 62), ..Self::default() }
    }

    /// A handover of the meta leader waits for those.
    pub(super) fn has_any_of_clients(&self) -> bool {
        self.running.values().any(|it| !matches!(it.request.purpose, Purpose::Confirm))
    }

    pub(super) fn has_room(&self) -> bool {
        self.running.len() < REQUESTS_MAX
    }

    pub(super) fn begin(
        &mut self,
        context: &mut MetaContext<'_>,
        peers: &Peers,
        draft: &Draft,
        request: PendingRequest,
    ) {
        let awaited = Vec::from_iter(awaited_servers(peers, draft, request.number, &request.record));
        let only_waits = !awaited.is_empty() || matches!(request.purpose, Purpose::Predecessor(_));
        let timeout = match request.purpose {
            Purpose::Predecessor(_) if request.record.assignment().is_some() => DESCRIBE_NS,
            Purpose::Predecessor(_) if awaited.is_empty() => RECHECK_NS,
            Purpose::Delete(_) | Purpose::Predecessor(_) => DELETE_NS,
            Purpose::Describe { .. } => DESCRIBE_NS,
            _ => CHANGE_NS,
        };
        self.last_ticket += 1;
        let (ticket, deadline, record) = (self.last_ticket, context.now.tick() + timeout, request.record.clone());
        self.by_stream.insert((request.number, ticket));
        self.deadlines.insert((deadline, ticket));
        self.running.insert(ticket, Running { request, deadline, awaited });
        match record.assignment() {
            None if only_waits => {}
            None => self.give_up(context, ticket, &errors::UNAVAILABLE),
            Some(assignment) => match unreachable(peers, assignment) {
                Some(error) => self.give_up(context, ticket, &error),
                None => peers.leaders(assignment).for_each(|leader| self.ask(context, peers, leader, ticket)),
            },
        }
    }

    fn ask(&self, context: &mut MetaContext<'_>, peers: &Peers, leader: ServerId, ticket: u64) {
        let PendingRequest { record, purpose, .. } = &self.running[&ticket].request;
        let Some(assignment) = record.assignment() else { return };
        let reply = |requester: &Requester| bridge::reply_at(peers, leader, &assignment.account, &requester.reply);
        if let Some(question) = purpose.question(reply) {
            // Reservations concern the meta leader alone, and may be far larger than the rest.
            let assignment = Box::new(Assignment { former_subjects: BTreeMap::new(), ..assignment.clone() });
            peers.send(leader, &Message::Ask { ticket, assignment, question }, context.out);
        }
    }

    fn tickets(&self, number: u64) -> Vec<u64> {
        self.by_stream.range((number, 0)..=(number, u64::MAX)).map(|(_, ticket)| *ticket).collect()
    }

    /// A server has begun to answer for a stream.
    pub(super) fn led(&mut self, context: &mut MetaContext<'_>, peers: &Peers, leader: ServerId, number: u64) {
        for ticket in self.tickets(number) {
            if let Some(Purpose::Barrier { is_older, .. }) =
                self.running.get_mut(&ticket).map(|it| &mut it.request.purpose)
            {
                *is_older = true;
            }
            self.ask(context, peers, leader, ticket);
        }
    }

    fn end(&mut self, ticket: u64) -> Option<PendingRequest> {
        let Running { request, deadline, .. } = self.running.remove(&ticket)?;
        self.by_stream.remove(&(request.number, ticket));
        self.deadlines.remove(&(deadline, ticket));
        Some(request)
    }

    /// The number of a stream, and the revision that it has if its leader answers this request.
    pub(super) fn asked_revision(&self, ticket: u64) -> Option<(u64, u64)> {
        let PendingRequest { number, record, purpose } = &self.running.get(&ticket)?.request;
        matches!(purpose, Purpose::Create(_) | Purpose::Update(_) | Purpose::Confirm)
            .then_some((*number, record.assignment()?.revision))
    }

    /// Whether the answer to a request will tell that a stream has this assignment.
    pub(super) fn asks_for(&self, stream: &Assignment) -> bool {
        self.tickets(stream.number)
            .into_iter()
            .any(|it| self.asked_revision(it) == Some((stream.number, stream.revision)))
    }

    /// A stream has freed subjects, so the requests that wait for it are judged again.
    pub(super) fn release_successors(&mut self, context: &mut MetaContext<'_>, number: u64) {
        for ticket in self.tickets(number) {
            if let Purpose::Predecessor(id) = self.running[&ticket].request.purpose {
                self.end(ticket);
                id.answer(context.out, true);
            }
        }
    }

    pub(super) fn answered(
        &mut self,
        context: &mut MetaContext<'_>,
        peers: &Peers,
        (from, ticket): (ServerId, u64),
        answer: String,
        is_sent: bool,
    ) {
        let Some(Running { request, .. }) = self.running.get(&ticket) else { return };
        // A home that has ceased to lead describes nothing, and the next leader is asked.
        if answer.is_empty() && peers.member(from).is_none_or(|peer| !peer.leads.contains(&request.number)) {
            return;
        }
        match self.end(ticket).map(|request| request.purpose) {
            Some(Purpose::Describe { gather, index }) => self.parts.push(Part { gather, index, info: Ok(answer) }),
            Some(Purpose::Barrier { id, .. }) => id.answer(context.out, answer.as_bytes() == PASSED),
            purpose => match purpose.and_then(Purpose::into_requester) {
                Some(requester) if is_sent => {
                    _ = reply_address::send_copy(context.out, &requester.reply, answer.as_bytes())
                }
                Some(requester) => post(context.out, requester.account, &requester.reply, 0, answer.as_bytes()),
                None => {}
            },
        }
    }

    /// A server has flushed the deletion of a stream.
    pub(super) fn withdrawn(&mut self, context: &mut MetaContext<'_>, from: ServerId, number: u64) {
        for ticket in self.tickets(number) {
            let Some(Running { request, awaited, .. }) = self.running.get_mut(&ticket) else { continue };
            awaited.retain(|awaited| *awaited != from);
            if awaited.is_empty() && request.record.assignment().is_none() {
                self.give_up(context, ticket, &errors::UNAVAILABLE);
            }
        }
    }

    /// The tombstone of a stream has gone, so none of its servers answers any more. No request here may have asked for that deletion.
    pub(super) fn stream_gone(&mut self, context: &mut MetaContext<'_>, number: u64) {
        for ticket in self.tickets(number) {
            if self.running[&ticket].request.record.assignment().is_some() {
                self.overtaken(context, ticket);
            }
        }
    }

    /// The link to a server has gone down.
    pub(super) fn server_lost(&mut self, context: &mut MetaContext<'_>, peers: &Peers) {
        for ticket in self.running.keys().copied().collect::<Vec<_>>() {
            let assignment = self.running.get(&ticket).and_then(|running| running.request.record.assignment());
            if let Some(error) = assignment.and_then(|assignment| unreachable(peers, assignment)) {
                self.give_up(context, ticket, &error);
            }
        }
    }

    /// Ends a pending request without a word from the stream's leader. A deletion is committed, and so succeeds; it ends the
    /// other pending requests of its stream.
    fn give_up(&mut self, context: &mut MetaContext<'_>, ticket: u64, error: &ApiError) {
        let Some(PendingRequest { number, record, purpose }) = self.end(ticket) else { return };
        match purpose {
            Purpose::Delete(requester) => {
                self.tickets(number).into_iter().for_each(|other| self.overtaken(context, other));
                let answer = answers::success(&requester.answer_type, &Done { success: true });
                post(context.out, requester.account, &requester.reply, 0, &answer);
            }
            Purpose::Describe { gather, index } => self.parts.push(Part { gather, index, info: Err(record.name().1) }),
            Purpose::Barrier { id, .. } => id.answer(context.out, false),
            Purpose::Predecessor(id) => id.answer(context.out, record.assignment().is_none()),
            other => other.into_requester().iter().for_each(|requester| context.refuse(requester, error)),
        }
    }

    /// Ends a pending request whose stream was deleted before its leader answered. A creation or an update has been committed
    /// before that, and so has succeeded.
    fn overtaken(&mut self, context: &mut MetaContext<'_>, ticket: u64) {
        let Some(PendingRequest { record, purpose, .. }) = self.end(ticket) else { return };
        let did_create = matches!(purpose, Purpose::Create(_));
        match (purpose, record.assignment()) {
            (Purpose::Describe { gather, index }, _) => {
                self.parts.push(Part { gather, index, info: Ok(String::new()) })
            }
            (Purpose::Create(requester) | Purpose::Update(requester), Some(assignment)) => {
                let info = StreamInfo {
                    page: None,
                    config: &shown_config(&assignment.config),
                    created: WireTime(Some(assignment.created)),
                    state: StreamState::default(),
                    domain: None,
                    cluster: None,
                    mirror: None,
                    sources: Vec::new(),
                    alternates: Vec::new(),
                    ts: WireTime(Some(context.now.time())),
                    did_create,
                };
                post(
                    context.out,
                    requester.account,
                    &requester.reply,
                    0,
                    &answers::success(&requester.answer_type, &info),
                );
            }
            (Purpose::Barrier { id, .. } | Purpose::Predecessor(id), _) => id.answer(context.out, true),
            (other, _) => {
                other.into_requester().iter().for_each(|requester| context.refuse(requester, &errors::STREAM_NOT_FOUND))
            }
        }
    }

    /// The catalog has gone, and its lists and barriers with it.
    pub(super) fn catalog_lost(&mut self, context: &mut MetaContext<'_>) {
        let is_for_catalog = |it: &Running| {
            matches!(
                it.request.purpose,
                Purpose::Describe { .. } | Purpose::Barrier { .. } | Purpose::Predecessor(_) | Purpose::Confirm
            )
        };
        for ticket in
            Vec::from_iter(self.running.iter().filter(|(_, it)| is_for_catalog(it)).map(|(ticket, _)| *ticket))
        {
            self.give_up(context, ticket, &errors::UNAVAILABLE);
        }
        self.parts.clear();
    }

    /// Ends those that have taken too long. Returns the next deadline.
    ///
    /// A confirmation is asked for again under its ticket: the question may have been dropped, or its answer be on a slow link.
    pub(super) fn expire(&mut self, context: &mut MetaContext<'_>, peers: &Peers) -> Option<Tick> {
        while let Some(&(due, ticket)) = self.deadlines.first().filter(|(due, _)| *due <= context.now.tick()) {
            let Running { request, deadline, .. } = self.running.get_mut(&ticket).expect("it has a deadline");
            if !matches!(request.purpose, Purpose::Confirm) {
                self.give_up(context, ticket, &errors::UNAVAILABLE);
                continue;
            }
            *deadline = context.now.tick() + CHANGE_NS;
            self.deadlines.remove(&(due, ticket));
            self.deadlines.insert((*deadline, ticket));
            let record = Arc::clone(&request.record);
            let leaders = record.assignment().into_iter().flat_map(|it| peers.leaders(it));
            leaders.for_each(|leader| self.ask(context, peers, leader, ticket));
        }
        self.deadlines.first().map(|(due, _)| *due)
    }
}
