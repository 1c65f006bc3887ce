//! Answers to `$SYS.REQ`.

use std::io::Write as _;

use flate2::write::GzEncoder;
use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::System;
use super::documents::{Origin, UserDocument, text};
use super::options::{Body, HEALTHZ, PageOptions};
use super::subjects::{Service, Topic, token};
use crate::backup::Status;
use crate::monitor::go_json::Layout;
use crate::monitor::live::peer_lists;
use crate::monitor::pages::accstatz::{self, accstatz};
use crate::monitor::pages::healthz::HealthzParams;
use crate::monitor::{Page, Unmade};
use crate::shard::snapshot::{ConnKind, ConnSnapshot, Want};
use crate::shard::system::{Mail, Task};
use crate::wire::errors::CloseReason;
use crate::wire::headers::header_value;

/// Index of the token that names the account in `$SYS.REQ.ACCOUNT.<account>.…`.
const ACCOUNT_TOKEN: usize = 3;

/// What has become of a request that was in order.
enum Outcome {
    /// This JSON is the answer.
    Data(Vec<u8>),
    /// What was asked for is done.
    Done,
    /// This server has nothing more to say.
    Silence,
}

#[derive(Serialize)]
struct Failure {
    code: u16,
    description: String,
}

#[derive(Serialize)]
struct Answer<'a> {
    server: Origin,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Failure>,
}

impl Failure {
    /// The body cannot be read.
    fn unreadable(description: String) -> Self {
        Self { code: 400, description }
    }

    /// What it asks for cannot be done.
    fn undone(description: impl Into<String>) -> Self {
        Self { code: 500, description: description.into() }
    }
}

impl From<Unmade> for Failure {
    fn from(unmade: Unmade) -> Self {
        match unmade {
            Unmade::NotFound(text) | Unmade::Refused(text) => Self::undone(text),
            Unmade::NotLeader => Self::undone("not leader"),
            Unmade::Failed => Self::undone("the server is too busy to answer"),
        }
    }
}

impl System {
    /// Acts on a message for one of the subscriptions.
    pub(super) fn handle(&mut self, mail: &Mail) {
        match self.topics[mail.pattern] {
            Topic::Report => self.hear_report(&mail.payload),
            Topic::Leave => self.servers.forget(&token(&mail.subject, 2), &self.facts.access),
            Topic::PollAnswer => self.polls.hear(mail),
            Topic::Lists => self.reporter.peer_lists.receive(&mail.payload),
            Topic::Claims(what) => self.handle_claims(what, mail),
            // Without a reply subject this one asks for the event.
            Topic::Service(Service::Statistics) => self.serve(Service::Statistics, mail),
            _ if mail.reply.is_empty() => {}
            Topic::Service(service) => self.serve(service, mail),
            Topic::Identity => {
                let facts = &self.facts;
                let identity = json!({"name": facts.server_name, "host": facts.host, "id": facts.server_id});
                self.publish(&mail.reply, &identity);
            }
            Topic::AccountConnections => self.answer_counts(&token(&mail.subject, ACCOUNT_TOKEN), &mail.reply),
            Topic::ListsRequest => {
                peer_lists::answer(&self.sampler, &mail.payload)
                    .iter()
                    .for_each(|lists| self.publish(&mail.reply, lists));
            }
            Topic::SubscribersHere => self.answer_poll(mail),
            Topic::Subscribers => self.begin_poll(mail),
        }
    }

    fn serve(&mut self, service: Service, mail: &Mail) {
        let (data, error) = match self.outcome(service, mail) {
            Ok(Outcome::Silence) => return,
            Ok(Outcome::Data(data)) => (Some(data), None),
            Ok(Outcome::Done) => (None, None),
            Err(failure) => (None, Some(failure)),
        };
        let accepted = header_value(&mail.headers, "Accept-Encoding").filter(|_| error.is_none());
        let data = data.as_deref().and_then(|data| serde_json::from_slice(data).ok());
        let answer = text(&Answer { server: self.origin(), data, error });
        match accepted {
            None | Some([]) => self.send(&mail.reply, b"", b"", &answer),
            Some(accepted) => {
                let (encoding, answer) = encode(&String::from_utf8_lossy(accepted).to_lowercase(), answer);
                let headers = format!("NATS/1.0\r\nContent-Encoding: {encoding}\r\n\r\n");
                self.send(&mail.reply, b"", headers.as_bytes(), &answer);
            }
        }
    }

    fn outcome(&mut self, service: Service, mail: &Mail) -> Result<Outcome, Failure> {
        let payload = if matches!(service, Service::User) { &[][..] } else { &mail.payload };
        let body = Body::parse(payload).map_err(Failure::unreadable)?;
        if !body.selects(&self.facts).map_err(Failure::unreadable)? {
            return Ok(Outcome::Silence);
        }
        let account = || token(&mail.subject, ACCOUNT_TOKEN);
        let cid = || body.get::<u64>("cid").map_err(Failure::unreadable);
        match service {
            Service::Page(options) => self.page(options, &body, None),
            // No name at all would mean all accounts.
            Service::AccountPage(_) if account().is_empty() => Ok(Outcome::Silence),
            Service::AccountPage(options) => self.page(options, &body, Some(account())),
            Service::AccountStatistics => self.account_statistics(&body, account()),
            Service::Statistics => {
                self.report_statistics(&mail.reply);
                Ok(Outcome::Silence)
            }
            Service::Health => {
                let params = body.query(HEALTHZ, None).and_then(|query| HealthzParams::parse(&query));
                Ok(data(&self.reporter.health(&params.map_err(Failure::unreadable)?)?))
            }
            Service::Profile => Ok(data(&json!({"profile": null, "error": "Leat has no profiles of a Go runtime"}))),
            // Arguments may hold passwords.
            Service::Variables => Ok(data(&json!({"memstats": {"Sys": self.reporter.memory()}, "cmdline": ["leat"]}))),
            Service::Backup => self.backup(&body),
            Service::User => Ok(self.sender(mail).map_or(Outcome::Silence, |conn| data(&UserDocument::new(&conn)))),
            Service::Reload => self.broker.reload().map(|()| Outcome::Done).map_err(Failure::undone),
            Service::Kick if self.close(vec![cid()?], CloseReason::Kicked) => Ok(Outcome::Done),
            Service::Kick => Err(Failure::undone("no such client or leafnode id")),
            Service::LameDuck => self.send_away(cid()?),
        }
    }

    fn page(&self, options: &PageOptions, body: &Body, account: Option<String>) -> Result<Outcome, Failure> {
        let query = body.query(options.members, account).map_err(Failure::unreadable)?;
        let page = (options.page)(&query).map_err(Failure::undone)?;
        match self.reporter.page(&page, Layout::Compact) {
            Err(Unmade::NotLeader) => Ok(Outcome::Silence),
            // A standalone server has no groups, which is no error here.
            Err(Unmade::NotFound(_)) if matches!(page, Page::Raftz(_)) => Ok(data(&json!({}))),
            made => Ok(Outcome::Data(made?)),
        }
    }

    /// Has changes written `now`, or in `full`, or only reports. A server without stores has nothing to say. A standby only names its
    /// group, so that an active member is missed.
    fn backup(&self, body: &Body) -> Result<Outcome, Failure> {
        let facts = self.reporter.source.facts();
        let ft_group = facts
            .options
            .streaming
            .as_ref()
            .and_then(|service| Some(format!("{} of {}", service.ft_group.as_ref()?, service.cluster_id)));
        if facts.is_standby {
            let status = facts.options.recovery.backup.as_ref().map(|_| Status { report: None, ft_group });
            return Ok(status.map_or(Outcome::Silence, |status| data(&status)));
        }
        let Some(backup) = facts.archivers.as_ref().map(|it| &it.backup).filter(|_| facts.stores) else {
            return Ok(Outcome::Silence);
        };
        let is_set = |name| body.get::<bool>(name).map_err(Failure::unreadable);
        let report = if is_set("now")? { backup.request(is_set("full")?) } else { backup.report() };
        let report = report.ok_or_else(|| Failure::undone("it has no backup in its configuration"))?;
        Ok(data(&Status { report: Some(report), ft_group }))
    }

    fn account_statistics(&self, body: &Body, account: String) -> Result<Outcome, Failure> {
        let with_unused = body.get("include_unused").map_err(Failure::unreadable)?;
        // An account of that name must not learn of the others.
        let is_for_all = account == "PING" && self.account_named(&account).is_none();
        let names = if is_for_all { body.get("accounts").map_err(Failure::unreadable)? } else { vec![account] };
        let page = accstatz(&self.facts, &self.reporter.all_shards(accstatz::want())?, &names, with_unused);
        Ok(if page.is_empty() && !with_unused { Outcome::Silence } else { data(&page) })
    }

    /// The client that has sent a message; `None` if it has gone, or is one of another server.
    pub(super) fn sender(&self, mail: &Mail) -> Option<ConnSnapshot> {
        let shards = self.reporter.source.shards(Want { open: true, cid: Some(mail.cid), ..Want::default() });
        shards.into_iter().flat_map(|shard| shard.connections).find(|conn| conn.kind == ConnKind::Client)
    }

    /// Closes clients and leafnodes; `false` if there is none of them.
    pub(super) fn close(&self, mut cids: Vec<u64>, reason: CloseReason) -> bool {
        cids.sort_unstable();
        let cids = std::sync::Arc::<[u64]>::from(cids);
        !self.ask_shards(|found| Task::Close(cids.clone(), reason, found)).is_empty()
    }

    fn send_away(&self, cid: u64) -> Result<Outcome, Failure> {
        match self.ask_shards(|found| Task::LameDuck(cid, found)).first() {
            Some(true) => Ok(Outcome::Done),
            Some(false) => Err(Failure::undone(
                "client does not support Lame Duck Mode or is not ready to receive the notification",
            )),
            None => Err(Failure::undone("no such client id")),
        }
    }
}

fn data(document: &impl Serialize) -> Outcome {
    Outcome::Data(text(document))
}

/// An answer in an encoding that is accepted, and the name of that. Readers of S2 read Snappy.
fn encode(accepted: &str, answer: Vec<u8>) -> (&'static str, Vec<u8>) {
    if accepted.contains("snappy") || accepted.contains("s2") {
        return ("snappy", crate::wire::s2::snappy(&answer));
    }
    if accepted.contains("gzip") {
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::default());
        if let Ok(packed) = encoder.write_all(&answer).and_then(|()| encoder.finish()) {
            return ("gzip", packed);
        }
    }
    ("identity", answer)
}
