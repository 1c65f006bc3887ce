//! Requests of an account for which an edge has no remote.
//!
//! A request travels in its own account, so it reaches one *part* of the JetStream: the hub with the edges that have a remote for the
//! account, or one edge without. One server of that part sends it on to the others over the replication links: the meta leader, or the
//! edge's server with the lowest id. They treat it as any copy of a request, and the answer comes back by its
//! [address](crate::jetstream::reply_address). Publishes, pulls and deliveries stay in their part, as on nats-server.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::messages::{Hello, Message};
use super::peers::Peers;
use super::{Cluster, Desk, HomeReport, report};
use crate::auth::AccountNo;
use crate::base::server_id::ServerId;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::subjects::Call;
use crate::jetstream::catalog::{CATALOG, barred, place_key};
use crate::jetstream::home::{Asker, post};
use crate::jetstream::relay::{Passed, RelayMessage};
use crate::jetstream::reply_address;
use crate::shard::service::{Outbox, Source};

/// What an account may have in flight to one server. The meta group shares that link.
const WINDOW_BYTES: usize = 1 << 20;
/// What a request counts beside its own bytes, for its answer.
const ANSWER_BYTES: usize = 1 << 10;

/// The leafnode connections in the configuration of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LeafnodeLayout {
    /// The accounts that have a remote.
    pub(super) remotes: BTreeSet<String>,
    pub(super) accepts_leafnodes: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum BridgeMessage {
    Request {
        account: String,
        subject: Vec<u8>,
        reply: Vec<u8>,
        cluster: String,
        payload: String,
    },
    /// Back to who has sent a request, which has counted for so much.
    Received {
        account: String,
        bytes: usize,
    },
    Answer {
        account: String,
        reply: Vec<u8>,
        answer: String,
    },
}

/// The servers of other parts that need a copy of a request.
pub(super) struct Targets {
    /// The one that is expected to answer, if it is among them.
    pub(super) answerer: Option<ServerId>,
    all: Vec<ServerId>,
}

/// An answer that the server with this boot id is to publish.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::jetstream) struct BridgedAnswer {
    boot: u64,
    account: AccountNo,
    reply: Vec<u8>,
    answer: String,
}

pub(in crate::jetstream) fn bridge_answer(
    out: &mut Outbox,
    boot: u64,
    account: AccountNo,
    reply: &[u8],
    answer: &[u8],
) {
    let (reply, answer) = (reply.to_vec(), String::from_utf8_lossy(answer).into_owned());
    report(out, HomeReport::Answer(BridgedAnswer { boot, account, reply, answer }));
}

fn lacks_remote(server: &Hello, account: &str) -> bool {
    server.leafnodes.as_ref().is_some_and(|layout| !layout.remotes.contains(account))
}

/// Whether the messages of an account are known not to pass between this server and another.
fn is_apart(peers: &Peers, other: ServerId, account: &str) -> bool {
    let Some((here, there)) = peers.hello(peers.me).zip(peers.hello(other)) else { return false };
    let may_be_behind = |leaf: &Hello, hub: &Hello| {
        let layouts = leaf.leafnodes.as_ref().zip(hub.leafnodes.as_ref());
        layouts.is_some_and(|(leaf, hub)| leaf.remotes.contains(account) && hub.accepts_leafnodes)
    };
    here.record.cluster != there.record.cluster
        && (lacks_remote(here, account) || lacks_remote(there, account))
        && !may_be_behind(here, there)
        && !may_be_behind(there, here)
}

/// The reply subject by which another server reaches the sender of a request that has come here.
pub(super) fn reply_at(peers: &Peers, other: ServerId, account: &str, reply: &[u8]) -> Vec<u8> {
    let reply = reply_address::portable(reply);
    let is_needed = !reply.is_empty() && reply_address::inbox(reply) == reply && is_apart(peers, other, account);
    let own = peers.hello(peers.me).filter(|_| is_needed);
    own.map_or_else(|| reply.to_vec(), |own| reply_address::by_way_of(own.boot, reply))
}

fn cost(subject: &[u8], reply: &[u8], payload: &str) -> usize {
    ANSWER_BYTES + subject.len() + reply.len() + payload.len()
}

impl Cluster {
    /// The servers that get a request only from this one.
    pub(super) fn bridge_targets(&self, desk: &Desk<'_>, call: &Call<'_>, passed: Passed<'_>) -> Option<Targets> {
        let (peers, accounts) = (&self.peers, &desk.server.accounts);
        let is_bridged = reply_address::portable(passed.reply) != reply_address::inbox(passed.reply);
        let own = peers.hello(peers.me).filter(|_| !desk.server.membership.edges.is_empty() && !is_bridged)?;
        let account = &*accounts.get(passed.account)?.name;
        let is_sender = if lacks_remote(own, account) {
            let mut near =
                peers.hellos().filter(|(id, it)| peers.is_online(*id) && it.record.cluster == own.record.cluster);
            near.next().is_some_and(|(id, _)| id == peers.me)
        } else {
            self.leader.is_some()
        };
        // An imported request also travels in the account of its client.
        let importer = passed.return_path().and_then(|path| accounts.get(path.account));
        let is_cut_off =
            |id: &ServerId| is_apart(peers, *id, account) && importer.is_none_or(|it| is_apart(peers, *id, &it.name));
        let stream = |name: Option<&str>| self.directory.find(account, name?);
        let (asked, updated) = match call {
            Call::UpdateStream(name) => (None, stream(Some(name))),
            _ => (stream(call.at_home_of()), None),
        };
        let leader = asked.and_then(|stream| peers.leaders(stream).next());
        let answerer = leader.or_else(|| peers.meta_leaders().next()).filter(is_cut_off);
        // The leader of a stream waits for its copy of an update.
        let replicas = asked.or(updated).into_iter().flat_map(|stream| stream.servers.iter().copied());
        let all =
            Vec::from_iter(BTreeSet::from_iter(peers.voters().map(|(id, _)| id).chain(replicas).filter(is_cut_off)));
        (is_sender && !all.is_empty() && (leader.is_none() || answerer.is_some())).then_some(Targets { answerer, all })
    }

    /// Sends a request to other parts, unless it is refused.
    pub(super) fn bridge(
        &mut self,
        desk: &mut Desk<'_>,
        Targets { answerer, mut all }: Targets,
        asker: &Asker,
        passed: Passed<'_>,
    ) -> Result<(), ApiError> {
        let Some(account) = desk.server.accounts.get(passed.account).map(|it| it.name.to_string()) else {
            return Ok(());
        };
        let refusal = |id: ServerId| {
            let in_flight = self.peers.member(id).and_then(|peer| peer.bridged_bytes.get(&account));
            let lacks_account = self.peers.hello(id).is_none_or(|it| !it.accounts.contains(&account));
            barred(desk.server, asker, passed.headers)
                .or(lacks_account.then_some(errors::NOT_ENABLED_FOR_ACCOUNT))
                .or((in_flight >= Some(&WINDOW_BYTES)).then_some(errors::TOO_MANY_REQUESTS))
        };
        answerer.and_then(refusal).map_or(Ok(()), Err)?;
        all.retain(|id| self.peers.is_online(*id) && refusal(*id).is_none());
        let (subject, reply) = (passed.subject.to_vec(), reply_address::by_way_of(self.boot, passed.reply));
        let payload = String::from_utf8_lossy(passed.payload).into_owned();
        for id in &all {
            *self.peers.entry(*id).bridged_bytes.entry(account.clone()).or_default() +=
                cost(&subject, &reply, &payload);
        }
        let cluster = str::from_utf8(passed.cluster).ok().filter(|name| !name.is_empty());
        let cluster = cluster.unwrap_or(&desk.server.membership.cluster_name).to_owned();
        let request = BridgeMessage::Request { account, subject, reply, cluster, payload };
        Message::Bridge(request).send(self.peers.me, all, desk.out);
        Ok(())
    }

    pub(super) fn take_bridged(&mut self, desk: &mut Desk<'_>, from: ServerId, message: BridgeMessage) {
        match message {
            BridgeMessage::Request { account: name, subject, reply, cluster, payload } => {
                let received =
                    BridgeMessage::Received { account: name.clone(), bytes: cost(&subject, &reply, &payload) };
                self.peers.send(from, &Message::Bridge(received), desk.out);
                let call = Call::parse(&subject).filter(|_| self.peers.is_online(from));
                let Some((account, call)) = desk.server.accounts.number_of(&name).zip(call) else { return };
                let key = call.at_home_of().map(|stream| place_key(&desk.server.options, &name, stream.as_bytes()));
                let shard = key.map_or(CATALOG, |key| desk.places.of_key(key).0);
                let [subject, reply, cluster, payload] = [&subject, &reply, cluster.as_bytes(), payload.as_bytes()];
                let request = RelayMessage::Request(Passed {
                    account,
                    subject,
                    reply,
                    path: b"",
                    cluster,
                    headers: b"",
                    payload,
                });
                desk.out.relay(Some(shard), Source::forwarded(CATALOG, None), |bytes| request.encode(bytes));
            }
            BridgeMessage::Received { account, bytes } => {
                let in_flight = &mut self.peers.entry(from).bridged_bytes;
                let left = in_flight.remove(&account).unwrap_or(0).saturating_sub(bytes);
                in_flight.extend((left > 0).then_some((account, left)));
            }
            BridgeMessage::Answer { account, reply, answer } => {
                if let Some(account) = desk.server.accounts.number_of(&account).filter(|_| self.peers.is_online(from)) {
                    post(desk.out, account, &reply, 0, answer.as_bytes());
                }
            }
        }
    }

    pub(super) fn return_answer(
        &self,
        desk: &mut Desk<'_>,
        BridgedAnswer { boot, account, reply, answer }: BridgedAnswer,
    ) {
        let Some(account) = desk.server.accounts.get(account).map(|it| it.name.to_string()) else { return };
        let sender = self.peers.hellos().find(|(_, it)| it.boot == boot).map(|(id, _)| id);
        Message::Bridge(BridgeMessage::Answer { account, reply, answer }).send(self.peers.me, sender, desk.out);
    }

    /// Has the resolver find accounts that an edge has loaded. Without a remote, nothing else would.
    pub(super) fn load_accounts_of<'a>(
        &self,
        desk: &Desk<'_>,
        edge: ServerId,
        names: impl Iterator<Item = &'a String>,
    ) {
        if !self.is_observer && self.peers.is_observer(edge) {
            names.for_each(|name| _ = desk.server.accounts.with_streams(name));
        }
    }
}
