//! What the servers that can be reached have said of themselves. None of it is stored or agreed on.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::Assignment;
use super::bridge_queues::{BridgeQueue, Lane};
use super::founding::Standing;
use super::messages::{Hello, Message, Pieces};
use crate::base::server_id::ServerId;
use crate::jetstream::accounts::Figures;
use crate::shard::service::Outbox;

/// One server, since its link last went down.
#[derive(Debug, Default)]
pub(super) struct Peer {
    pub(super) is_linked: bool,
    pub(super) pieces: Pieces,
    pub(super) hello: Option<Hello>,
    /// That came when the directory here had it as removed.
    pub(super) has_returned: bool,
    /// The streams that it answers for.
    pub(super) leads: HashSet<u64>,
    /// Bytes on disk, and in memory.
    pub(super) held: [i64; 2],
    pub(super) accounts: HashMap<String, Figures>,
    /// None is idle.
    pub(super) bridge_queues: HashMap<Lane, BridgeQueue>,
}

/// All of them. This server is one too, and hears what it tells the others.
#[derive(Debug)]
pub(super) struct Peers {
    pub(super) me: ServerId,
    /// Random, and new at each start.
    pub(super) boot: u64,
    /// The id of the cluster, once this server is in one.
    pub(super) cluster: Option<u32>,
    all: BTreeMap<ServerId, Peer>,
}

impl Peers {
    pub(super) fn new(cluster: Option<u32>) -> Self {
        Self { me: ServerId::of(""), boot: fastrand::u64(1..), cluster, all: BTreeMap::new() }
    }

    /// That of this server comes with its first configuration, before anything is heard.
    pub(super) fn set_name(&mut self, name: &str) {
        self.me = ServerId::of(name);
        self.all = [(self.me, Peer { is_linked: true, ..Peer::default() })].into();
    }

    /// A frame may overtake the news of its link, which comes by another shard.
    pub(super) fn entry(&mut self, id: ServerId) -> &mut Peer {
        self.all.entry(id).or_default()
    }

    pub(super) fn remove(&mut self, id: ServerId) -> Option<Peer> {
        self.all.remove(&id)
    }

    pub(super) fn hello(&self, id: ServerId) -> Option<&Hello> {
        self.all.get(&id).filter(|peer| peer.is_linked)?.hello.as_ref()
    }

    /// Those that have said hello, in the order of their ids.
    pub(super) fn hellos(&self) -> impl Iterator<Item = (ServerId, &Hello)> {
        self.all.keys().filter_map(|id| Some((*id, self.hello(*id)?)))
    }

    /// A server that can be reached, and is of this server's cluster.
    pub(super) fn member(&self, id: ServerId) -> Option<&Peer> {
        let is_member =
            matches!(self.hello(id)?.standing, Standing::Member { cluster, .. } if Some(cluster) == self.cluster);
        self.all.get(&id).filter(|_| is_member)
    }

    /// Whether a server has said that it is of another cluster than this one.
    pub(super) fn is_foreign(&self, id: ServerId) -> bool {
        let standing = self.all.get(&id).and_then(|peer| peer.hello.as_ref()).map(|hello| &hello.standing);
        matches!((standing, self.cluster), (Some(Standing::Member { cluster, .. }), Some(own)) if *cluster != own)
    }

    pub(super) fn is_online(&self, id: ServerId) -> bool {
        self.member(id).is_some()
    }

    pub(super) fn is_observer(&self, id: ServerId) -> bool {
        self.hello(id).is_some_and(|hello| hello.record.is_observer)
    }

    /// Those that are online, and elect the meta leader.
    pub(super) fn voters(&self) -> impl Iterator<Item = (ServerId, &Hello)> {
        self.hellos().filter(|(id, hello)| self.is_online(*id) && !hello.record.is_observer)
    }

    /// Whether a server can be reached, and has JetStream for the account of a stream.
    pub(super) fn serves(&self, id: ServerId, assignment: &Assignment) -> bool {
        self.is_online(id) && self.hello(id).is_some_and(|hello| hello.accounts.contains(&assignment.account))
    }

    /// Whether it is fit to lead the stream too.
    pub(super) fn may_lead(&self, id: ServerId, assignment: &Assignment) -> bool {
        self.serves(id, assignment) && self.hello(id).is_some_and(|hello| !hello.is_full && !hello.is_leaving)
    }

    /// How many of `servers` are online.
    pub(super) fn online(&self, servers: &[ServerId]) -> usize {
        servers.iter().filter(|id| self.is_online(**id)).count()
    }

    /// The [room to grow](Hello::room_to_grow) that a majority of so many servers has, if as many are online.
    pub(super) fn room_of_majority(&self, servers: usize) -> Option<u64> {
        let mut rooms = Vec::from_iter(self.voters().map(|(_, it)| it.room_to_grow));
        rooms.sort_unstable();
        rooms.into_iter().nth_back(servers / 2)
    }

    /// Who says that it leads the meta group. For a moment after an election, that may be two.
    pub(super) fn meta_leaders(&self) -> impl Iterator<Item = ServerId> {
        self.hellos().filter(|(id, hello)| hello.is_meta_leader && self.is_online(*id)).map(|(id, _)| id)
    }

    /// The same of a stream.
    pub(super) fn leaders<'a>(&'a self, assignment: &'a Assignment) -> impl Iterator<Item = ServerId> + 'a {
        let leads = |id: &ServerId| self.member(*id).is_some_and(|peer| peer.leads.contains(&assignment.number));
        assignment.servers.iter().copied().filter(leads)
    }

    pub(super) fn send(&self, to: ServerId, message: &Message, out: &mut Outbox) {
        message.send(self.me, [to], out);
    }

    pub(super) fn broadcast(&self, message: &Message, out: &mut Outbox) {
        message.send(self.me, self.all.iter().filter(|(_, peer)| peer.is_linked).map(|(id, _)| *id), out);
    }

    /// The server that has most accounts, if it stays and has more beyond `accounts` than are loaded in a moment.
    pub(super) fn far_ahead_of(&self, accounts: usize) -> Option<ServerId> {
        const MARGIN: usize = 64;
        let staying = self.voters().filter(|(_, hello)| !hello.is_leaving);
        let (most, id) = staying.map(|(id, hello)| (hello.accounts.len(), id)).max()?;
        (most > accounts + MARGIN).then_some(id)
    }

    pub(super) fn tell_meta_leader(&self, message: &Message, out: &mut Outbox) {
        message.send(self.me, self.meta_leaders(), out);
    }
}

/// For the operator, of a server that [is foreign](Peers::is_foreign).
pub(super) fn describe_foreign(name: &str) -> String {
    format!(
        "JetStream of server {name:?} belongs to another cluster, and clusters never merge: both answer clients. \
         Remove the route, or start that server with an empty store"
    )
}
