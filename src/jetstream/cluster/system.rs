//! What the system account may ask of the meta leader, and is told by it.

use serde::Serialize;
use serde_json::json;

use super::{Cluster, MetaContext, TAG};
use crate::auth::AccountNo;
use crate::base::server_id::ServerId;
use crate::base::subject;
use crate::jetstream::account_purge;
use crate::jetstream::advisories::{self, new_id};
use crate::jetstream::api::answers::{self, Done};
use crate::jetstream::api::config::stream::Placement;
use crate::jetstream::api::document;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::requests::StepDownRequest;
use crate::jetstream::api::subjects::{API, PeerAction};
use crate::jetstream::api::time::WireTime;
use crate::jetstream::catalog::Executive as _;
use crate::jetstream::home::Requester;
use crate::jetstream::listening::api_subjects;
use crate::jetstream::relay::Passed;
use crate::shard::service::{Letter, Source, Subscription};
use crate::storage::replication::{MemberStatus, Status};

#[derive(Clone, Copy, Debug)]
enum Request {
    StepDown,
    RemoveServer,
    EvacuateServer,
    MoveStream,
    CancelMove,
    Recover,
    Rescue,
}

/// Subjects behind the prefix of the API, and the types of their answers. The wildcards are an account and a stream.
const REQUESTS: [(Request, &str, &str); 7] = [
    (Request::StepDown, "META.LEADER.STEPDOWN", "meta_leader_stepdown_response"),
    (Request::RemoveServer, "SERVER.REMOVE", "meta_server_remove_response"),
    (Request::EvacuateServer, "SERVER.EVACUATE", "meta_server_evacuate_response"),
    (Request::MoveStream, "ACCOUNT.STREAM.MOVE.*.*", "stream_update_response"),
    (Request::CancelMove, "ACCOUNT.STREAM.CANCEL_MOVE.*.*", "stream_cancel_move_response"),
    (Request::Recover, "META.RECOVER", "meta_recover_response"),
    (Request::Rescue, "META.RESCUE", "meta_rescue_response"),
];

const ELECTED: &[u8] = b"$JS.EVENT.ADVISORY.DOMAIN.LEADER_ELECTED";
const REMOVED: &[u8] = b"$JS.EVENT.ADVISORY.SERVER.REMOVED";

#[derive(Serialize)]
struct Elected<'a> {
    leader: String,
    replicas: Vec<serde_json::Value>,
    cluster: &'a str,
}

/// Begins to listen, in the system account.
pub(super) fn subscribe(context: &mut MetaContext<'_>, account: AccountNo) {
    for pattern in REQUESTS.iter().flat_map(|(_, call, _)| api_subjects(context.server, call)) {
        context.out.subscribe(&Subscription { account, pattern, tag: TAG, of_own_shard: false });
    }
}

/// Publishes that this server leads the meta group now.
pub(super) fn announce(context: &mut MetaContext<'_>, account: AccountNo, me: ServerId, status: &Status) {
    let membership = &context.server.membership;
    let replica = |member: &MemberStatus| {
        let name = membership.name_of(member.id).unwrap_or_default();
        let active = member.last_heard.map_or(0, |heard| context.now.tick() - heard);
        let current = member.is_current || member.id == me;
        json!({ "name": name, "current": current, "active": active, "peer": member.id.to_string() })
    };
    let replicas = status.members.iter().map(replica).collect();
    let elected = Elected { leader: me.to_string(), replicas, cluster: &membership.cluster_name };
    let advisory = advisories::document(context.now, context.server, "advisory.v1.domain_leader_elected", elected);
    publish(context, account, ELECTED, &advisory);
}

/// Publishes that a server was removed from the cluster.
pub(super) fn announce_removal(context: &mut MetaContext<'_>, account: AccountNo, id: ServerId, name: &str) {
    let removed = json!({
        "type": "io.nats.jetstream.advisory.v1.server_removed",
        "id": new_id(),
        "timestamp": WireTime(Some(context.now.time())),
        "server": name,
        "server_id": id.to_string(),
        "cluster": context.server.membership.cluster_of(id),
    });
    publish(context, account, REMOVED, &removed.to_string());
}

pub(super) fn publish(context: &mut MetaContext<'_>, account: AccountNo, subject: &[u8], payload: &str) {
    let letter = Letter { payload_bytes: payload.len(), ..Letter::publication(account, subject) };
    context.out.post(&letter, |bytes| bytes.extend_from_slice(payload.as_bytes()));
}

impl Cluster {
    /// Takes a request of the system account. Its subject names no domain.
    pub(super) fn system_request(&mut self, context: &mut MetaContext<'_>, source: Source, passed: Passed<'_>) {
        let call = passed.subject.strip_prefix(API).unwrap_or_default();
        let known = REQUESTS.iter().find(|(_, pattern, _)| subject::matches(pattern.as_bytes(), call));
        let Some((request, _, answer_type)) = known else { return };
        let requester = Requester::of_type(passed.account, passed.reply, answer_type);
        let outcome = match &self.leader {
            _ if matches!(request, Request::Recover) => self.asked_to_recover(context, &requester, passed.payload),
            _ if matches!(request, Request::Rescue) => {
                return self.asked_to_rescue(context, &requester, passed.payload);
            }
            None if !self.answers_for_all(context) => return,
            None => Err(errors::UNAVAILABLE),
            Some(_) if self.is_late(context, source) => Err(errors::UNAVAILABLE),
            Some(leader) if !leader.draft.has_room() || !self.pending_requests.has_room() => {
                Err(errors::TOO_MANY_REQUESTS)
            }
            Some(_) => self.carry_out(context, *request, &String::from_utf8_lossy(call), &requester, passed.payload),
        };
        if let Err(error) = outcome {
            context.refuse(&requester, &error);
        }
    }

    fn carry_out(
        &mut self,
        context: &mut MetaContext<'_>,
        request: Request,
        call: &str,
        requester: &Requester,
        body: &[u8],
    ) -> Result<(), ApiError> {
        let done = answers::success(&requester.answer_type, &Done { success: true });
        if matches!(request, Request::StepDown) {
            // At once: no confirmation of this leadership may come any more.
            return self.step_down(context, body).map(|()| context.post(requester, &done));
        }
        let is_given_up = matches!(request, Request::RemoveServer) && self.give_up_node(context, body);
        let mut names = call.rsplit('.');
        let (stream, account) = (names.next().unwrap_or_default(), names.next().unwrap_or_default());
        let (catalog, mut session) = self.leader.as_mut().expect("the caller leads").split(context, &self.peers);
        match request {
            Request::MoveStream => return session.move_replica((account, stream), requester, body),
            Request::CancelMove => {
                return session.change_peers(catalog, PeerAction::CancelMove, (account, stream), requester, body);
            }
            Request::EvacuateServer => session.evacuate_server(body)?,
            Request::RemoveServer if is_given_up => {}
            Request::RemoveServer => session.remove_server(body)?,
            Request::StepDown | Request::Recover | Request::Rescue => unreachable!("it is done"),
        }
        session.post(requester, &done);
        Ok(())
    }

    fn step_down(&mut self, context: &mut MetaContext<'_>, body: &[u8]) -> Result<(), ApiError> {
        let request: StepDownRequest = match document::optional(body) {
            body if document::is_empty(body) => StepDownRequest::default(),
            body => serde_json::from_slice(body).map_err(ApiError::json)?,
        };
        let preferred = request.placement.map(|placement| self.successor(context, &placement)).transpose()?;
        let has_successor = self.meta.step_down(context.now, context.log, preferred);
        if has_successor { Ok(()) } else { Err(ApiError::placement("no replacement peer connected")) }
    }

    /// A server that is as a request to step down wants it.
    fn successor(
        &self,
        context: &MetaContext<'_>,
        Placement { cluster, tags, preferred }: &Placement,
    ) -> Result<ServerId, ApiError> {
        let me = self.peers.me;
        if !preferred.is_empty() && ServerId::of(preferred) == me {
            return Err(ApiError::placement(format!("preferred server {preferred:?} is already leader")));
        }
        if !preferred.is_empty() && !self.peers.is_online(ServerId::of(preferred)) {
            return Err(ApiError::placement(format!("preferred server {preferred:?} not known")));
        }
        let mut fitting = self.peers.voters().filter(|(id, hello)| {
            let is_in_cluster = cluster.is_empty() || cluster == context.server.membership.cluster_of(*id);
            let has_tags = self.membership.has_tags(*id, tags);
            let is_wanted =
                if preferred.is_empty() { is_in_cluster && has_tags } else { hello.record.name == *preferred };
            *id != me && is_wanted
        });
        fitting.next().map(|(id, _)| id).ok_or(ApiError::placement("no replacement peer connected"))
    }

    /// Takes a request to delete all streams of an account. They go after the answer.
    pub(in crate::jetstream) fn purge_account(
        &mut self,
        context: &mut MetaContext<'_>,
        source: Source,
        passed: Passed<'_>,
    ) {
        let account = account_purge::account(passed);
        let (requester, server) =
            (Requester::of_type(passed.account, passed.reply, account_purge::ANSWER_TYPE), context.server);
        let is_late = self.is_late(context, source);
        let Some(leader) = self.leader.as_mut().filter(|_| !is_late) else {
            if self.answers_for_all(context) {
                context.refuse(&requester, &errors::UNAVAILABLE);
            }
            return;
        };
        let (catalog, mut session) = leader.split(context, &self.peers);
        session.purge(&account, &account_purge::forget(server, catalog, &account));
        session.post(&requester, &account_purge::answer());
    }
}
