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
//! usual way of a message stays as it is. Forwarding would have to carry all that, and to tell its copies from those that routes bring.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::directory::Directory;
use super::messages::Message;
use super::peers::Peers;
use super::{Desk, Fence};
use crate::base::clock::Tick;
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::jetstream::catalog::CATALOG;
use crate::jetstream::listening;
use crate::jetstream::relay::RelayMessage;
use crate::shard::service::{PausedSubjects, Source};

/// Stands for the meta group among the numbers of streams.
pub(super) const META_GROUP: u64 = 0;

/// The longest pause for a handover, and for the election after a leader is lost.
const HANDOVER_TIMEOUT_NS: i64 = 2_000_000_000;
const ELECTION_TIMEOUT_NS: i64 = 500_000_000;
/// The longest wait for the answers of servers, or of routes.
const ANSWER_TIMEOUT_NS: i64 = 250_000_000;

/// Of a group that is led here.
#[derive(Debug)]
struct Handover {
    /// The servers that have not paused yet.
    awaited: Vec<ServerId>,
    /// Raised after that.
    fence: Option<Fence>,
    deadline: Tick,
}

/// Of the clients here.
#[derive(Debug)]
struct Pause {
    /// Those on which it does not hold yet.
    shards: u16,
    /// The leader that waits for them.
    requester: Option<ServerId>,
    /// Raised when the next leader was heard of, and how long that is waited for.
    fence: Option<(Fence, Tick)>,
    deadline: Tick,
}

/// See the module. Groups go by their numbers.
#[derive(Debug, Default)]
pub(super) struct Handovers {
    /// Until the other servers have been asked.
    planned: Vec<u64>,
    own: BTreeMap<u64, Handover>,
    pauses: BTreeMap<u64, Pause>,
}

impl Handovers {
    /// A group that is led here has a successor.
    pub(super) fn plan(&mut self, number: u64) {
        self.planned.push(number);
    }

    pub(super) fn server_paused(&mut self, number: u64, server: ServerId) {
        self.own.get_mut(&number).into_iter().for_each(|handover| handover.awaited.retain(|id| *id != server));
    }

    /// Begins a pause that a leader has asked for, or else one for an election.
    pub(super) fn pause(
        &mut self,
        desk: &mut Desk<'_>,
        directory: &Directory,
        number: u64,
        requester: Option<ServerId>,
    ) {
        let pause = self.pauses.entry(number).or_insert_with(|| {
            tell_shards(desk, &RelayMessage::Pause(number, Box::new(subjects_of(desk, directory, number))));
            let timeout_ns = if requester.is_some() { HANDOVER_TIMEOUT_NS } else { ELECTION_TIMEOUT_NS };
            Pause { shards: desk.places.shards(), requester, fence: None, deadline: desk.now.tick() + timeout_ns }
        });
        (pause.requester, pause.fence) = (requester, None);
    }

    /// Pauses the clients of those streams of a lost server that can elect another leader.
    pub(super) fn leader_lost(
        &mut self,
        desk: &mut Desk<'_>,
        directory: &Directory,
        peers: &Peers,
        led: &HashSet<u64>,
    ) {
        for stream in BTreeSet::from_iter(led).into_iter().filter_map(|number| directory.assignment(*number)) {
            if 2 * peers.online(stream.voters()) > stream.voters().len() && peers.leaders(stream).next().is_none() {
                self.pause(desk, directory, stream.number, None);
            }
        }
    }

    pub(super) fn shard_paused(&mut self, number: u64) {
        self.pauses.get_mut(&number).into_iter().for_each(|pause| pause.shards = pause.shards.saturating_sub(1));
    }

    /// A server has begun to lead these groups.
    pub(super) fn led(&mut self, desk: &mut Desk<'_>, numbers: &[u64]) {
        let mut fence = None;
        for number in numbers {
            if let Some(pause) = self.pauses.get_mut(number) {
                let fence = *fence.get_or_insert_with(|| desk.server.fences.raise(desk.out));
                pause.fence = Some((fence, desk.now.tick() + ANSWER_TIMEOUT_NS));
            }
        }
    }

    /// Returns the groups that may yield now. The other servers have to know by now what is led here: that news ends a pause.
    pub(super) fn turn(&mut self, desk: &mut Desk<'_>, peers: &Peers, version: ClusterVersion) -> Vec<u64> {
        let (now, fences) = (desk.now.tick(), &desk.server.fences);
        let is_over = |fence, deadline| deadline <= now || fences.is_passed(fence, Fence::default());
        self.pauses.retain(|number, pause| {
            if let Some(requester) = pause.requester.take_if(|_| pause.shards == 0) {
                peers.send(requester, &Message::Paused(*number), desk.out);
            }
            let ends = pause.deadline <= now || pause.fence.is_some_and(|(fence, deadline)| is_over(fence, deadline));
            if ends {
                tell_shards(desk, &RelayMessage::Resume(*number));
            }
            !ends
        });
        if version < ClusterVersion::PAUSES {
            return std::mem::take(&mut self.planned);
        }
        for number in self.planned.drain(..) {
            peers.broadcast(&Message::Pause(number), desk.out);
            let awaited = peers.hellos().map(|(id, _)| id).collect();
            self.own.insert(number, Handover { awaited, fence: None, deadline: now + ANSWER_TIMEOUT_NS });
        }
        let (mut fence, mut ready) = (None, Vec::new());
        self.own.retain(|number, handover| {
            if handover.fence.is_none() && (peers.online(&handover.awaited) == 0 || handover.deadline <= now) {
                handover.fence = Some(*fence.get_or_insert_with(|| fences.raise(desk.out)));
                handover.deadline = now + ANSWER_TIMEOUT_NS;
            }
            let is_ready = handover.fence.is_some_and(|fence| is_over(fence, handover.deadline));
            ready.extend(is_ready.then_some(*number));
            !is_ready
        });
        ready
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

/// None for a stream or an account that is not known here.
fn subjects_of(desk: &Desk<'_>, directory: &Directory, number: u64) -> PausedSubjects {
    let (server, stream) = (desk.server, directory.assignment(number));
    let account = stream.and_then(|stream| server.accounts.number_of(&stream.account));
    let patterns = match stream.filter(|_| account.is_some()) {
        Some(stream) => listening::all_of_stream(server, &stream.account, &stream.config),
        None if number == META_GROUP => listening::of_meta_leader(server),
        None => Vec::new(),
    };
    PausedSubjects { account, patterns: patterns.iter().map(|it| String::from_utf8_lossy(it).into_owned()).collect() }
}

fn tell_shards(desk: &mut Desk<'_>, message: &RelayMessage<'_>) {
    desk.out.relay(None, Source::of_service(CATALOG), |bytes| message.encode(bytes));
}
