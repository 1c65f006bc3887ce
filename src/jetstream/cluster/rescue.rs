//! nats-server's way to a meta leader when the majority is lost: an operator lowers the quorum, and then removes the lost servers.
//!
//! Here the servers that are online become the only voters, as in a [recovery](super::recovery) that gives up no server and no stream.

use serde_json::json;

use super::messages::Message;
use super::recovery::Verdict;
use super::{Cluster, MetaContext, system};
use crate::jetstream::advisories::new_id;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::requests::RescueRequest;
use crate::jetstream::api::time::WireTime;
use crate::jetstream::api::{answers, document};
use crate::jetstream::home::Requester;
use crate::storage::replication::Members;

const RESCUED: &[u8] = b"$JS.EVENT.ADVISORY.SERVER.META_RESCUE";

impl Cluster {
    /// Each server answers, but for observers.
    pub(super) fn asked_to_rescue(&self, context: &mut MetaContext<'_>, requester: &Requester, body: &[u8]) {
        if self.profile.is_observer {
            return;
        }
        let mut answer = json!({"server": context.server.name, "server_id": context.server.id});
        match self.rescue(context, body) {
            Ok((before, quorum)) => {
                (answer["prev_quorum"], answer["new_quorum"]) = (before.into(), quorum.into());
                let mut advisory = answer.clone();
                (advisory["type"], advisory["id"]) =
                    ("io.nats.jetstream.advisory.v1.meta_rescue".into(), new_id().into());
                advisory["timestamp"] = json!(WireTime(Some(context.now.time())));
                advisory["cluster"] = json!(self.membership.cluster_name);
                context.server.options.domain.iter().for_each(|domain| advisory["domain"] = json!(domain));
                system::publish(context, requester.account, RESCUED, &advisory.to_string());
            }
            Err(error) => answer["error"] = json!(error),
        }
        context.post(requester, &answers::success(&requester.answer_type, &answer));
    }

    /// Returns the quorum of before, and the one that is asked for.
    fn rescue(&self, context: &mut MetaContext<'_>, body: &[u8]) -> Result<(usize, usize), ApiError> {
        if document::is_empty(body) {
            return Err(errors::BAD_REQUEST);
        }
        let request: RescueRequest =
            document::read(body, !context.server.options.is_lenient).map_err(ApiError::json)?;
        let status = self.meta.status(context.now, context.log);
        let (status, me) = (status.ok_or(errors::UNAVAILABLE)?, self.peers.me);
        let mut voters = Vec::from_iter(status.members.iter().filter(|it| it.is_voter).map(|it| it.id));
        let (before, quorum) = (status.quorum(), usize::try_from(request.quorum_needed).unwrap_or(0));
        voters.retain(|id| self.peers.is_online(*id));
        let obstacles = [
            (!(1..=before).contains(&quorum), "rescue quorum must be between 1 and current quorum"),
            (
                self.peers.meta_leaders().next().is_some() || status.has_quorum && voters.len() >= before,
                "leader is known",
            ),
            (!voters.contains(&me), "not a voting member"),
            (!self.directory.servers.contains_key(&me), "log is empty"),
            (voters.len() < quorum, "fewer servers are online than that quorum"),
        ];
        if let Some((_, why)) = obstacles.iter().find(|(holds, _)| *holds) {
            return Err(ApiError::recovery(format!("JetStream system rescue not applied: raft: {why}")));
        }
        let verdict = Verdict { lost: Vec::new(), voters, members_version: status.members_version + Members::LEAP };
        self.peers.broadcast(&Message::Recover(verdict), context.out);
        Ok((before, quorum))
    }
}
