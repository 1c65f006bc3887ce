//! Requests that may not reach all servers in their own account.
//!
//! There a request reaches one *part* of the JetStream: the hub with the edges whose [path](Hello::request_paths) carries it, or one edge whose
//! path does not. The first server of the hub, or of an edge without a free path, sends it on to the other parts over the replication
//! links. They treat it as any copy of a request, and the answer comes back by its [address](crate::jetstream::reply_address).
//! Publishes, pulls and deliveries stay in their part, as on nats-server.
//!
//! Imports, and the moment in which a path opens, can make a second copy, which [`super::duplicates`] drops. So a request without an id is
//! never bridged.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::bridge_queues::{BridgeFrame, Lane, LaneKind};
use super::messages::Hello;
use super::peers::Peers;
use super::{Cluster, HomeReport, MetaContext, report};
use crate::auth::AccountNo;
use crate::base::server_id::ServerId;
use crate::jetstream::api::answers;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::subjects::Call;
use crate::jetstream::catalog::{CATALOG, barred, place_key};
use crate::jetstream::home::{Requester, post};
use crate::jetstream::relay::{Passed, RelayMessage};
use crate::jetstream::reply_address;
use crate::shard::routing::request_ids::RequestId;
use crate::shard::service::request_path::Toward;
use crate::shard::service::{Outbox, RequestPath, Source};

/// Requests are refused while so much waits for a server.
const REQUEST_QUEUE_BYTES: usize = 1 << 20;
/// While so much waits in their lane, large answers give way to a refusal, and small ones are dropped.
const ANSWER_QUEUE_BYTES: usize = 16 << 20;
const LARGE_ANSWER_BYTES: usize = 16 << 10;

#[derive(Debug, Serialize, Deserialize)]
enum BridgeMessage {
    Request { subject: String, reply: Vec<u8>, cluster: String, headers: String, payload: String, id: RequestId },
    Answer { reply: Vec<u8>, answer: String },
}

/// The servers of other parts that need a copy of a request.
pub(super) struct Targets {
    /// The one that is expected to answer, if it is among them.
    pub(super) answerer: Option<ServerId>,
    all: Vec<ServerId>,
    id: RequestId,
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

/// Whether a server is of an edge that has no path for the account of which this holds.
fn lacks_path(server: &Hello, account: &str, suffices: impl Fn(&RequestPath) -> bool) -> bool {
    server.record.is_observer && !server.request_paths.get(account).is_some_and(suffices)
}

/// Whether a path on the way from this server to another one is missing, or does not suffice.
fn is_apart(peers: &Peers, other: ServerId, account: &str, suffices: impl Fn(&RequestPath, Toward) -> bool) -> bool {
    let Some((here, there)) = peers.hello(peers.me).zip(peers.hello(other)) else { return false };
    let lacks = |server, toward| lacks_path(server, account, |path| suffices(path, toward));
    here.record.cluster != there.record.cluster && (lacks(here, Toward::Hub) || lacks(there, Toward::Edge))
}

/// The reply subject by which another server reaches the sender of a request that has come here.
pub(super) fn reply_at(peers: &Peers, other: ServerId, account: &str, reply: &[u8]) -> Vec<u8> {
    let reply = reply_address::portable(reply);
    let is_needed = !reply.is_empty()
        && reply_address::inbox(reply) == reply
        && is_apart(peers, other, account, |path, _| !path.is_restricted());
    let own = peers.hello(peers.me).filter(|_| is_needed);
    own.map_or_else(|| reply.to_vec(), |own| reply_address::by_way_of(own.boot, reply))
}

impl BridgeMessage {
    fn encode(&self) -> String {
        serde_json::to_string(self).expect("plain strings and numbers always serialise")
    }
}

impl Cluster {
    /// The servers that get a request only from this one.
    pub(super) fn bridge_targets(
        &self,
        context: &MetaContext<'_>,
        source: Source,
        call: &Call<'_>,
        passed: Passed<'_>,
    ) -> Option<Targets> {
        let (peers, accounts) = (&self.peers, &context.server.accounts);
        let id = passed.id.filter(|id| !id.is_relayed() && !context.server.membership.edges.is_empty())?;
        let account = &*accounts.get(passed.account)?.name;
        let own = peers.hello(peers.me)?;
        // Nothing goes from a route to a hub.
        let may_go_up = !own.record.is_observer || !context.server.fences.is_route(source);
        if own.record.is_observer && may_go_up && !lacks_path(own, account, |path| !path.is_restricted()) {
            return None;
        }
        // Rules are for the subject as it is on the wire.
        let named = context.server.options.domain.as_ref().filter(|_| passed.names_domain);
        let sent = named.map(|domain| [b"$JS.", domain.as_bytes(), &passed.subject["$JS".len()..]].concat());
        let (subject, reply) = (sent.as_deref().unwrap_or(passed.subject), reply_address::inbox(passed.reply));
        let carries = |path: &RequestPath, toward| may_go_up && path.carries(toward, subject, reply);
        let is_cut_off = |id: &ServerId| is_apart(peers, *id, account, carries);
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
        (!all.is_empty() && (leader.is_none() || answerer.is_some())).then_some(Targets { answerer, all, id })
    }

    /// Sends a request to other parts, unless it is refused.
    pub(super) fn bridge(
        &mut self,
        context: &mut MetaContext<'_>,
        Targets { answerer, mut all, id }: Targets,
        requester: &Requester,
        passed: Passed<'_>,
    ) -> Result<(), ApiError> {
        let Some(account) = context.server.accounts.get(passed.account).map(|it| it.name.to_string()) else {
            return Ok(());
        };
        let lane = Lane { account, kind: LaneKind::Requests };
        let refusal = |id: ServerId| {
            let lacks_account = self.peers.hello(id).is_none_or(|it| !it.accounts.contains(&lane.account));
            barred(context.server, requester, passed.headers)
                .or(lacks_account.then_some(errors::NOT_ENABLED_FOR_ACCOUNT))
                .or((self.peers.queued_bytes(id, &lane) >= REQUEST_QUEUE_BYTES).then_some(errors::TOO_MANY_REQUESTS))
        };
        answerer.and_then(refusal).map_or(Ok(()), Err)?;
        all.retain(|id| self.peers.is_online(*id) && refusal(*id).is_none());
        let cluster = str::from_utf8(passed.cluster).ok().filter(|name| !name.is_empty());
        let cluster = cluster.unwrap_or(&context.server.membership.cluster_name);
        let [subject, headers, payload] =
            [passed.subject, passed.headers, passed.payload].map(|text| String::from_utf8_lossy(text).into_owned());
        let (reply, cluster) = (reply_address::by_way_of(self.peers.boot, passed.reply), cluster.to_owned());
        let request = BridgeMessage::Request { subject, reply, cluster, headers, payload, id }.encode();
        all.into_iter().for_each(|to| self.peers.enqueue(to, &lane, request.clone(), context.out));
        Ok(())
    }

    pub(super) fn take_bridged(
        &mut self,
        context: &mut MetaContext<'_>,
        from: ServerId,
        lane: &Lane,
        frame: BridgeFrame,
    ) {
        let name = &*lane.account;
        let message = self.peers.take_frame(from, lane, frame, context.out).filter(|_| self.peers.is_online(from));
        let message = message.and_then(|message| serde_json::from_str(&message).ok());
        let Some((account, message)) = context.server.accounts.number_of(name).zip(message) else { return };
        match message {
            BridgeMessage::Request { subject, reply, cluster, headers, payload, id } => {
                let [subject, cluster, headers, payload] =
                    [&subject, &cluster, &headers, &payload].map(String::as_bytes);
                let Some(call) = Call::parse(subject) else { return };
                let key = call.at_home_of().map(|stream| place_key(&context.server.options, name, stream.as_bytes()));
                let shard = key.map_or(CATALOG, |key| context.places.of_key(key).0);
                let (reply, id) = (&reply[..], Some(id.relayed(true)));
                let request = RelayMessage::Request(Passed {
                    account,
                    subject,
                    reply,
                    path: b"",
                    cluster,
                    headers,
                    payload,
                    id,
                    names_domain: false,
                });
                context.out.relay(Some(shard), Source::forwarded(CATALOG, None), |bytes| request.encode(bytes));
            }
            BridgeMessage::Answer { reply, answer } => post(context.out, account, &reply, 0, answer.as_bytes()),
        }
    }

    pub(super) fn return_answer(
        &mut self,
        context: &mut MetaContext<'_>,
        BridgedAnswer { boot, account, reply, answer }: BridgedAnswer,
    ) {
        let Some(account) = context.server.accounts.get(account).map(|it| it.name.to_string()) else { return };
        let Some((to, _)) = self.peers.hellos().find(|(_, it)| it.boot == boot) else { return };
        let lane = |kind| Lane { account: account.clone(), kind };
        let has_room = |lane: &Lane| self.peers.queued_bytes(to, lane) < ANSWER_QUEUE_BYTES;
        let (lane, answer) = if answer.len() <= LARGE_ANSWER_BYTES {
            (lane(LaneKind::SmallAnswers), answer)
        } else if has_room(&lane(LaneKind::LargeAnswers)) {
            (lane(LaneKind::LargeAnswers), answer)
        } else {
            let refusal = answers::failure("system_response", &errors::TOO_MANY_REQUESTS);
            (lane(LaneKind::SmallAnswers), String::from_utf8_lossy(&refusal).into_owned())
        };
        if has_room(&lane) {
            self.peers.enqueue(to, &lane, BridgeMessage::Answer { reply, answer }.encode(), context.out);
        }
    }

    /// Has the resolver find accounts that an edge has loaded. Without a remote, nothing else would.
    pub(super) fn load_accounts_of<'a>(
        &self,
        context: &MetaContext<'_>,
        edge: ServerId,
        names: impl Iterator<Item = &'a String>,
    ) {
        if !self.profile.is_observer && self.peers.is_observer(edge) {
            names.for_each(|name| _ = context.server.accounts.with_streams(name));
        }
    }
}
