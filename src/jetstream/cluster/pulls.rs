//! The pull requests that wait at the leaders of this server's replicas, so that the next leader can serve them.
//!
//! Leaders tell the servers of a stream what changes. None of it is stored: workers that poll an idle
//! stream would keep its group and three disks at work. A new leader adopts all that former ones have left, and says so. What
//! it has failed to adopt stays for the leader after it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::MetaContext;
use super::directory::Directory;
use super::messages::Message;
use super::peers::Peers;
use crate::auth::accounts::load::MemoryCharge;
use crate::base::clock::Tick;
use crate::base::server_id::ServerId;
use crate::jetstream::catalog::ReplicaCommand;
use crate::shard::service::Outbox;
use crate::storage::consumer::PullRequest;

/// How long a new leader waits for the last word of the former one, which may be frozen.
const RESIGNATION_TIMEOUT_NS: i64 = 250_000_000;
/// How long requests are kept after their leader has gone.
const ORPHANED_NS: i64 = 10_000_000_000;

/// The numbers of a consumer and of one of its requests.
type PullId = (u32, u64);
/// `None` for one that has ended.
pub(in crate::jetstream) type PullChange = (PullId, Option<WaitingPull>);
type KnownPulls = BTreeMap<PullId, (WaitingPull, MemoryCharge)>;

/// What is left of a request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::jetstream) struct WaitingPull {
    pub(in crate::jetstream) consumer: String,
    /// That of the consumer's last delivery when this was told.
    pub(in crate::jetstream) consumer_seq: u64,
    pub(in crate::jetstream) reply: String,
    pub(in crate::jetstream) heartbeat_ns: i64,
    pub(in crate::jetstream) request: PullRequest,
}

/// Requests of one stream that have come, changed or ended.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::jetstream) struct PullChanges {
    pub(in crate::jetstream) number: u64,
    pub(in crate::jetstream) term: u64,
    /// By the clock of the sender, as the ends of the requests are.
    pub(in crate::jetstream) at: Tick,
    pub(in crate::jetstream) pulls: Vec<PullChange>,
    /// They take the place of those that were left in this term.
    pub(in crate::jetstream) adopted: Option<u64>,
}

#[derive(Debug)]
struct Orphans {
    leader: ServerId,
    kept_until: Tick,
    /// They were told after their leader had gone.
    is_late: bool,
    pulls: KnownPulls,
}

/// See the module. Streams go by their numbers.
#[derive(Debug, Default)]
pub(super) struct WaitingPulls {
    /// With the leader's term.
    by_leader: BTreeMap<(u64, ServerId), (u64, KnownPulls)>,
    /// Those whose leader has gone, by stream and term.
    orphans: BTreeMap<(u64, u64), Orphans>,
    /// The last term whose requests a leader has adopted. That news may overtake the requests, which another server tells.
    adopted: BTreeMap<u64, u64>,
    /// When the orphans are looked at next.
    review_at: Option<Tick>,
    /// Former leaders of streams that are led here, and how long they are waited for.
    awaited: VecDeque<(Tick, u64, ServerId)>,
}

impl WaitingPulls {
    pub(super) fn update(
        &mut self,
        context: &MetaContext<'_>,
        directory: &Directory,
        from: ServerId,
        changes: PullChanges,
    ) {
        let PullChanges { number, term, at, pulls, adopted } = changes;
        let (now, accounts) = (context.now.tick(), &context.server.accounts);
        let load = directory.assignment(number).and_then(|it| accounts.load(accounts.number_of(&it.account)?));
        self.adopted.extend(adopted.max(self.adopted.get(&number).copied()).map(|term| (number, term)));
        // Only its link had gone.
        self.orphans.remove(&(number, term));
        let (_, known) = self.by_leader.entry((number, from)).or_insert((term, BTreeMap::new()));
        for (id, pull) in pulls {
            known.remove(&id);
            if let Some(mut pull) = pull {
                pull.request.expires = pull.request.expires.map(|end| now + (end - at));
                let mut memory = MemoryCharge::default();
                // Nodes of the map are half empty.
                memory.set(2 * size_of::<WaitingPull>() + pull.consumer.len() + pull.reply.len(), || load);
                known.insert(id, (pull, memory));
            }
        }
        if known.is_empty() {
            self.by_leader.remove(&(number, from));
        }
    }

    /// Repeats this server's own to one whose link has come up.
    pub(super) fn brief(&self, at: Tick, directory: &Directory, peers: &Peers, to: ServerId, out: &mut Outbox) {
        let mut tell = |message: fn(PullChanges) -> Message, (number, leader, term), known: &KnownPulls| {
            if leader == peers.me && directory.assignment(number).is_some_and(|it| it.servers.contains(&to)) {
                let pulls = known.iter().map(|(id, (pull, _))| (*id, Some(pull.clone()))).collect();
                let adopted = self.adopted.get(&number).copied();
                peers.send(to, &message(PullChanges { number, term, at, pulls, adopted }), out);
            }
        };
        for (&(number, term), orphans) in &self.orphans {
            tell(Message::LeftPulls, (number, orphans.leader, term), &orphans.pulls);
        }
        for (&(number, leader), (term, known)) in &self.by_leader {
            tell(Message::Pulls, (number, leader, *term), known);
        }
    }

    /// A server has handed these over. This one may have been restarted since, and be elected next.
    pub(super) fn take_left(
        &mut self,
        context: &MetaContext<'_>,
        directory: &Directory,
        peers: &Peers,
        from: ServerId,
        left: PullChanges,
    ) {
        let (number, term) = (left.number, left.term);
        if directory.assignment(number).is_none_or(|it| peers.leaders(it).all(|leader| leader == peers.me)) {
            self.update(context, directory, from, left);
            self.resigned(context.now.tick(), from, number);
            self.orphans.get_mut(&(number, term)).into_iter().for_each(|orphans| orphans.is_late = true);
        }
    }

    /// A server has ceased to lead a stream, or is lost.
    pub(super) fn resigned(&mut self, now: Tick, leader: ServerId, number: u64) {
        if let Some((term, known)) = self.by_leader.remove(&(number, leader)) {
            let orphans = Orphans { leader, kept_until: now + ORPHANED_NS, is_late: false, pulls: known };
            self.orphans.insert((number, term), orphans);
            self.review_at = Some(now);
        }
    }

    /// This server has left a stream, and hears of no more changes.
    pub(super) fn forget(&mut self, number: u64) {
        self.by_leader.retain(|(stream, _), _| *stream != number);
        self.adopted.remove(&number);
    }

    /// The link to the leader of these streams has come up. It may have served anything meanwhile, and tells what waits now.
    pub(super) fn leader_met(&mut self, numbers: &[u64]) {
        let numbers: BTreeSet<_> = numbers.iter().collect();
        self.orphans.retain(|(number, _), _| !numbers.contains(number));
    }

    /// This server has begun to lead a stream.
    pub(super) fn elected(&mut self, now: Tick, peers: &Peers, number: u64) {
        self.review_at = Some(now);
        let former = peers.hellos().filter(|(id, _)| *id != peers.me && self.by_leader.contains_key(&(number, *id)));
        self.awaited.extend(former.map(|(id, _)| (now + RESIGNATION_TIMEOUT_NS, number, id)));
    }

    /// Gives the homes what they are to serve. Returns when there may be more.
    pub(super) fn turn(&mut self, context: &mut MetaContext<'_>, directory: &Directory, peers: &Peers) -> Option<Tick> {
        let now = context.now.tick();
        let leaders = |number| directory.assignment(number).into_iter().flat_map(|stream| peers.leaders(stream));
        let is_led_here = |number| leaders(number).any(|leader| leader == peers.me);
        while let Some((_, number, former)) = self.awaited.front().copied().filter(|(due, ..)| *due <= now) {
            self.awaited.pop_front();
            if is_led_here(number) {
                self.resigned(now, former, number);
            }
        }
        if self.review_at.is_some_and(|due| due <= now) {
            let orphans = std::mem::take(&mut self.orphans)
                .into_iter()
                .filter(|((number, term), it)| now < it.kept_until && self.adopted.get(number) < Some(term));
            let (adopted, kept) = orphans.partition(|((number, _), _)| is_led_here(*number));
            self.orphans = kept;
            for ((number, term), orphans) in adopted {
                let stream = directory.record(number).expect("it has a leader").name();
                let pulls = orphans.pulls.into_values().map(|(pull, _)| pull).collect();
                context.tell_home(stream, ReplicaCommand::AdoptPulls { number, term, is_late: orphans.is_late, pulls });
            }
            self.review_at = self.orphans.values().map(|it| it.kept_until).max();
        }
        self.awaited.front().map(|(due, ..)| *due).into_iter().chain(self.review_at).min()
    }
}
