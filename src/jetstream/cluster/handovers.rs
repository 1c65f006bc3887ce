//! Changes of the leader that fail no request: each server [pauses](crate::shard::connection::client_pauses) the clients
//! that send something for the group, until it can reach the next leader.
//!
//! 1. The leader asks all servers for a pause. Each answers when that holds on all its shards.
//! 2. It raises a [fence](super::fences). Once its routes have passed that, it has all that was sent before, and yields.
//! 3. A server that hears of the next leader raises a fence too. Behind that it knows the leader's subscriptions, and resumes.
//!
//! A server that loses its link to a leader begins a pause by itself. Every wait has a timeout, and safety depends on none.
//!
//! A request that is paused is not copied, so it keeps its sender, its permissions and its place in the client's order, and the
//! usual way of a message stays as it is. What comes from senders that cannot be paused is forwarded (`home/forwarding`).

use std::collections::{BTreeMap, BTreeSet};

use super::directory::Directory;
use super::messages::Message;
use super::peers::{Peer, Peers};
use super::{Fence, MetaContext, Overdue};
use crate::auth::AccountNo;
use crate::base::clock::Tick;
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::jetstream::listening;
use crate::jetstream::relay::{HandoverNews, RelayMessage};
use crate::shard::service::PausedSubjects;

/// Stands for the meta group among the numbers of streams.
pub(super) const META_GROUP: u64 = 0;

/// The longest pause for a handover, and for the election after a leader is lost. A handover takes up to six round
/// trips, and most clients wait five seconds for an answer.
const HANDOVER_TIMEOUT_NS: i64 = 4_000_000_000;
const ELECTION_TIMEOUT_NS: i64 = 500_000_000;
/// The longest wait for the answers of servers, or of routes.
const ANSWER_TIMEOUT_NS: i64 = 250_000_000;
/// The longest wait of a meta leader for the requests that it has queued.
const QUEUE_TIMEOUT_NS: i64 = 2_000_000_000;

/// What a leader asks of all shards of all servers. Behind their answers and a fence it has all that they sent before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(in crate::jetstream) enum Round {
    Pause,
    /// Only to answer.
    Sync,
}

/// Of a group that is handed over here.
#[derive(Debug)]
struct Handover {
    begun: Tick,
    round: Round,
    /// The servers that have not answered yet.
    awaited: Vec<ServerId>,
    /// Raised after that.
    fence: Option<Fence>,
    deadline: Tick,
}

/// Of the clients here.
#[derive(Debug)]
struct Pause {
    account: Option<AccountNo>,
    /// Those on which it does not hold yet.
    shards: u16,
    /// The leader that waits for them.
    requester: Option<ServerId>,
    is_planned: bool,
    /// Raised when the next leader was heard of, and how long that is waited for.
    fence: Option<(Fence, Tick)>,
    deadline: Tick,
}

/// See the module. Groups go by their numbers.
#[derive(Debug, Default)]
pub(super) struct Handovers {
    /// Until the other servers have been asked.
    planned: Vec<(u64, Round)>,
    own: BTreeMap<u64, Handover>,
    pauses: BTreeMap<u64, Pause>,
    overdue: Overdue,
    /// Servers that have not paused in time, and are not waited for again until they have.
    silent: BTreeSet<ServerId>,
}

impl Handovers {
    /// A group that is led here has a successor.
    pub(super) fn plan(&mut self, number: u64, round: Round) {
        self.planned.push((number, round));
    }

    pub(super) fn server_paused(&mut self, number: u64, server: ServerId) {
        self.silent.remove(&server);
        self.own.get_mut(&number).into_iter().for_each(|handover| handover.awaited.retain(|id| *id != server));
    }

    /// Begins a pause that a leader has asked for, or else one for an election.
    pub(super) fn pause(
        &mut self,
        context: &mut MetaContext<'_>,
        directory: &Directory,
        number: u64,
        requester: Option<ServerId>,
    ) {
        let pause = self.pauses.entry(number).or_insert_with(|| {
            let subjects = Box::new(subjects_of(context, directory, number));
            let account = subjects.account;
            RelayMessage::Handover(number, HandoverNews::Pause(subjects)).broadcast(context.out);
            let timeout_ns = if requester.is_some() { HANDOVER_TIMEOUT_NS } else { ELECTION_TIMEOUT_NS };
            let deadline = context.now.tick() + timeout_ns;
            Pause { account, shards: context.places.shards(), requester, is_planned: false, fence: None, deadline }
        });
        (pause.requester, pause.is_planned, pause.fence) = (requester, requester.is_some(), None);
    }

    /// Confirms a pause once more, when each shard has had a turn.
    pub(super) fn sync(&mut self, context: &mut MetaContext<'_>, peers: &Peers, number: u64, requester: ServerId) {
        let Some(pause) = self.pauses.get_mut(&number) else {
            return peers.send(requester, &Message::Paused(number), context.out);
        };
        (pause.shards, pause.requester) = (pause.shards.saturating_add(context.places.shards()), Some(requester));
        RelayMessage::Handover(number, HandoverNews::Sync).broadcast(context.out);
    }

    /// Whether the former leader of a stream forwards requests to the next.
    pub(super) fn is_planned(&self, number: u64) -> bool {
        self.pauses.get(&number).is_some_and(|pause| pause.is_planned)
    }

    /// Pauses the clients of those groups of a lost server that can elect another leader.
    pub(super) fn leader_lost(
        &mut self,
        context: &mut MetaContext<'_>,
        directory: &Directory,
        peers: &Peers,
        lost: &Peer,
    ) {
        self.silent.retain(|server| peers.is_online(*server));
        let was_meta_leader = lost.hello.as_ref().is_some_and(|hello| hello.is_meta_leader);
        if was_meta_leader && can_elect(directory, peers, META_GROUP) && peers.meta_leaders().next().is_none() {
            self.pause(context, directory, META_GROUP, None);
        }
        for stream in BTreeSet::from_iter(&lost.leads).into_iter().filter_map(|number| directory.assignment(*number)) {
            if can_elect(directory, peers, stream.number) && peers.leaders(stream).next().is_none() {
                self.pause(context, directory, stream.number, None);
            }
        }
    }

    pub(super) fn is_paused(&self, number: u64) -> bool {
        self.pauses.contains_key(&number)
    }

    /// The next leader of a stream is at work.
    pub(super) fn prolong(&mut self, now: Tick, number: u64) {
        self.pauses.get_mut(&number).into_iter().for_each(|pause| pause.deadline = now + HANDOVER_TIMEOUT_NS);
    }

    pub(super) fn shard_paused(&mut self, number: u64) {
        self.pauses.get_mut(&number).into_iter().for_each(|pause| pause.shards = pause.shards.saturating_sub(1));
    }

    /// A server has begun to lead these groups.
    pub(super) fn led(&mut self, context: &mut MetaContext<'_>, numbers: &[u64]) {
        let mut fence = None;
        for number in numbers {
            if let Some(pause) = self.pauses.get_mut(number) {
                let fence = *fence.get_or_insert_with(|| context.server.fences.raise(context.out));
                pause.fence = Some((fence, context.now.tick() + ANSWER_TIMEOUT_NS));
            }
        }
    }

    /// Confirms the pauses that hold, and ends those that are over.
    pub(super) fn review_pauses(&mut self, context: &mut MetaContext<'_>, directory: &Directory, peers: &Peers) {
        let now = context.now.tick();
        self.pauses.retain(|number, pause| {
            let is_led =
                |(fence, deadline)| self.overdue.is_wait_over(context.server, pause.account, now, fence, deadline);
            let is_over = pause.fence.is_some_and(is_led) || !can_elect(directory, peers, *number);
            let ends = is_over || pause.deadline <= now;
            if let Some(requester) = pause.requester.take_if(|_| pause.shards == 0 || ends) {
                peers.send(requester, &Message::Paused(*number), context.out);
            }
            if ends {
                RelayMessage::Handover(*number, HandoverNews::Resume { is_over }).broadcast(context.out);
            }
            !ends
        });
    }

    /// Returns the groups that may yield now. The other servers have to know by now what is led here: that news ends a pause.
    pub(super) fn take_ready(
        &mut self,
        context: &mut MetaContext<'_>,
        directory: &Directory,
        peers: &Peers,
        is_meta_leader_busy: bool,
    ) -> Vec<u64> {
        if context.server.membership.version < ClusterVersion::PAUSES {
            return self.planned.drain(..).map(|(number, _)| number).collect();
        }
        let now = context.now.tick();
        for (number, round) in self.planned.drain(..) {
            let message = if round == Round::Pause { Message::Pause(number) } else { Message::Sync(number) };
            peers.broadcast(&message, context.out);
            // For its own streams a hub pauses its leafnodes itself.
            let is_needed = |id: &ServerId| !peers.is_observer(*id) || is_on_edge(directory, number);
            let awaited =
                peers.hellos().map(|(id, _)| id).filter(|id| is_needed(id) && !self.silent.contains(id)).collect();
            let deadline = now + ANSWER_TIMEOUT_NS;
            self.own.insert(number, Handover { round, awaited, fence: None, begun: now, deadline });
        }
        let (mut raised, mut ready) = (None, Vec::new());
        self.own.retain(|number, Handover { round, awaited, fence, deadline, .. }| {
            awaited.retain(|server| peers.is_online(*server));
            if fence.is_none() && (awaited.is_empty() || *deadline <= now) {
                self.silent.extend(awaited.drain(..));
                *fence = Some(*raised.get_or_insert_with(|| context.server.fences.raise(context.out)));
                *deadline = now + ANSWER_TIMEOUT_NS;
            }
            let account = self.pauses.get(number).and_then(|pause| pause.account);
            let is_busy = *number == META_GROUP && is_meta_leader_busy && now < *deadline;
            let is_ready = !is_busy
                && fence.is_some_and(|fence| self.overdue.is_wait_over(context.server, account, now, fence, *deadline));
            match round {
                _ if !is_ready => {}
                Round::Pause => ready.push(*number),
                Round::Sync => RelayMessage::Handover(*number, HandoverNews::Synced).broadcast(context.out),
            }
            !is_ready
        });
        ready
    }

    /// Gives a meta leader that hands over more time for its queued requests. Returns whether it does.
    pub(super) fn await_requests(&mut self, now: Tick) -> bool {
        let handover = self.own.get_mut(&META_GROUP).filter(|it| now < it.begun + QUEUE_TIMEOUT_NS);
        handover.map(|it| it.deadline = now + ANSWER_TIMEOUT_NS).is_some()
    }

    /// Whether a turn is due at once.
    pub(super) fn goes_on(&self) -> bool {
        !self.planned.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<Tick> {
        let pauses = self.pauses.values().map(|it| it.fence.map_or(it.deadline, |(_, end)| end.min(it.deadline)));
        pauses.chain(self.own.values().map(|handover| handover.deadline)).min()
    }
}

/// Whether a group is still there, with a majority online and a server that is not about to stop.
fn can_elect(directory: &Directory, peers: &Peers, number: u64) -> bool {
    let is_able = |voters: &[ServerId]| {
        let stays = |id: &ServerId| peers.hello(*id).is_some_and(|hello| !hello.is_leaving);
        2 * peers.online(voters) > voters.len() && voters.iter().any(stays)
    };
    match directory.assignment(number) {
        Some(stream) => is_able(stream.voters()) || is_able(&stream.servers),
        None => number == META_GROUP && is_able(&directory.voters()),
    }
}

/// None for a stream or an account that is not known here.
fn subjects_of(context: &MetaContext<'_>, directory: &Directory, number: u64) -> PausedSubjects {
    let (server, stream) = (context.server, directory.assignment(number));
    let account = stream.and_then(|stream| server.accounts.number_of(&stream.account));
    let patterns = match stream.filter(|_| account.is_some()) {
        Some(stream) => listening::all_of_stream(server, &stream.account, &stream.config),
        None if number == META_GROUP => listening::of_meta_leader(server),
        None => Vec::new(),
    };
    let patterns = patterns.iter().map(|it| String::from_utf8_lossy(it).into_owned()).collect();
    PausedSubjects { account, patterns, spares_leafnodes: is_on_edge(directory, number) }
}

fn is_on_edge(directory: &Directory, number: u64) -> bool {
    directory.assignment(number).is_some_and(|stream| stream.servers.iter().any(|id| directory.is_observer(*id)))
}
