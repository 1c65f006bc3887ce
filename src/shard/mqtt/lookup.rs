//! Whether an account has a store. The first link that finds none creates it, as a client of JetStream's API.
//!
//! Without a store, publishes are acknowledged unstored. Silence and missing interest prove nothing: they may be an election, or a
//! route that is not up yet. A store is absent for these reasons only:
//!
//! | Reason | Holds | Outweighs that a store was heard |
//! |---|---|---|
//! | the configuration gives the account no way to any JetStream | until a reload | yes |
//! | the servers that it leads to have said that they have none for this one | while they are connected | no |
//! | JetStream's [`Verdict`] | [`ABSENCE_NS`] | yes |
//! | the API refuses to create it, and a verdict says that there is none: clients can answer in the place of the API | [`ABSENCE_NS`] | no |

use std::sync::atomic::Ordering::Relaxed;

use prost::Message;
use serde_json::Value;

use super::link::Presence;
use super::publish::Parts;
use super::{Inbox, MqttHandler};
use crate::auth::AccountNo;
use crate::config::listeners::mqtt::Keeper;
use crate::shard::io::Io;
use crate::wire::errors::CloseReason;
use crate::wire::mqtt::link::{ABSENCE_NS, Question, STREAM, STREAM_MARK, Verdict, lookup_subject};
use crate::wire::mqtt::{Reason, stream};

const LOOKUP_INTERVAL_NS: u64 = 1_000_000_000;
/// Errors of the API.
const NOT_FOUND: u64 = 10059;
const NAME_IN_USE: u64 = 10058;
const UNAVAILABLE: u64 = 503;

/// What a link keeps for its questions to JetStream.
#[derive(Debug)]
pub(super) struct Lookup {
    /// In the inbox of its requests to the API. Clients get to see that, and so it is not the id of the link.
    id: u64,
    /// JetStream is not asked again before.
    next_at: u64,
    /// The last one.
    verdict: Verdict,
}

impl Lookup {
    pub(super) fn new(id: u64) -> Self {
        Self { id, next_at: 0, verdict: Verdict::default() }
    }
}

fn holds_until(verdict: &Verdict, now: u64) -> Option<u64> {
    Some(verdict.asked_at.min(now) + ABSENCE_NS).filter(|until| *until > now)
}

impl MqttHandler<'_> {
    /// Applies what is known without asking. It comes before a link acts, so that the speed of an answer decides nothing.
    pub(super) fn review_presence(&mut self, account: AccountNo) {
        let (config, now) = (&self.shard.config, self.shard.local.now);
        let facts = config.access.account(account);
        if config.access.system_account().is_none() || config.mqtt.rules_out_store(&facts.name, facts.storage.is_some())
        {
            return self.give_up_store(account, now);
        }
        if self.leads_to_no_jetstream(account) {
            return self.note_absence(account, now, false);
        }
        let link = self.shard.local.mqtt.link(account);
        if matches!(link.presence, Presence::Absent { until, .. } if until <= now) {
            link.presence = Presence::Unknown;
        }
    }

    /// Whether all hubs, routes and gateways have said that they have no JetStream of Leat for this server.
    fn leads_to_no_jetstream(&self, account: AccountNo) -> bool {
        let (settings, shared) = (&self.shard.config.mqtt, &self.shard.local.shared);
        let has_no_hub = match settings.keeper {
            Keeper::Nobody | Keeper::Itself => return false,
            Keeper::Hub => shared.are_hubs_foreign.load(Relaxed),
            Keeper::Cluster => true,
        };
        // The default account has JetStream without anybody having asked for that, and a nats-server may be meant.
        let is_expected = || {
            let is_offered = |within: AccountNo| self.shard.router.accounts[within].services.has_jetstream();
            self.shard.config.access.account(account).storage.is_some()
                && account != AccountNo::DEFAULT
                && ![account, self.carrier_of(account)].into_iter().any(is_offered)
        };
        has_no_hub && (!settings.is_clustered() || shared.is_cluster_without_streams.load(Relaxed) && !is_expected())
    }

    /// A frame has not been answered.
    pub(super) fn look_for_store<I: Io>(&mut self, io: &mut I, account: AccountNo) {
        let (link, now) = (self.shard.local.mqtt.link(account), self.shard.local.now);
        if now < link.lookup.next_at {
            return;
        }
        link.lookup.next_at = now + LOOKUP_INTERVAL_NS;
        let (config, reply) = (&self.shard.config, link.subjects.verdicts(link.id));
        let (facts, has_jetstream) = (config.access.account(account), config.mqtt.keeper == Keeper::Itself);
        let replicas = config.mqtt.replicas.map(u32::from);
        let question = Question { account: facts.name.to_string(), replicas, asked_at: now };
        let subject = lookup_subject(has_jetstream.then_some(&config.info.server_id));
        let parts = Parts { subject: &subject, reply: &reply, headers: b"", payload: &question.encode_to_vec() };
        self.send_for_link(io, self.carrier_of(account), parts);
    }

    pub(super) fn take_verdict<I: Io>(&mut self, io: &mut I, account: AccountNo, bytes: &[u8]) {
        let now = self.shard.local.now;
        let (link, access) = (self.shard.local.mqtt.link(account), &self.shard.config.access);
        let Some(verdict) = Verdict::decode(bytes).ok().filter(|_| link.clock.waits_since.is_some()) else { return };
        let facts = access.account(account);
        let is_early = !verdict.knows_account && facts.storage.is_some() && access.token(&facts.name).is_some();
        if verdict.has_jetstream {
            link.lookup.verdict = verdict;
            self.ask_api(io, account, "INFO", b"");
        } else if let Some(until) = holds_until(&verdict, now).filter(|_| !is_early) {
            self.give_up_store(account, until);
        }
    }

    /// A reload may have taken a store away, with its sessions.
    fn give_up_store(&mut self, account: AccountNo, until: u64) {
        let link = self.shard.local.mqtt.link(account);
        if link.presence == Presence::Present {
            link.presence = Presence::Unknown;
            for slot in Vec::from_iter(link.by_cid.values().copied()) {
                if self.shard.local.mqtt.client(slot).session.is_some() {
                    self.shard.close(slot, CloseReason::Mqtt(Reason::ServerUnavailable));
                }
            }
            // Fetches that were under way ask again, and so find their end.
            self.shard.local.begin_round(account);
        }
        self.note_absence(account, until, false);
    }

    fn ask_api<I: Io>(&mut self, io: &mut I, account: AccountNo, call: &str, payload: &[u8]) {
        let link = self.shard.local.mqtt.link(account);
        let (subject, inbox) = (format!("$JS.API.STREAM.{call}.{STREAM}"), format!("_INBOX.{:x}", link.lookup.id));
        self.listen_for_link(account, account, Inbox::Api, || inbox.clone().into_bytes());
        self.send_for_link(
            io,
            account,
            Parts { subject: subject.as_bytes(), reply: inbox.as_bytes(), headers: b"", payload },
        );
    }

    pub(super) fn take_api_answer<I: Io>(&mut self, io: &mut I, account: AccountNo, answer: &[u8]) {
        let Ok(answer) = serde_json::from_slice::<Value>(answer) else { return };
        let (error, now, link) = (&answer["error"], self.shard.local.now, self.shard.local.mqtt.link(account));
        let Verdict { replicas, lacks_store, is_delayed, .. } = link.lookup.verdict;
        let is_of_creation = answer["type"].as_str().is_some_and(|name| name.ends_with("create_response"));
        let fault = match error["err_code"].as_u64() {
            _ if link.clock.waits_since.is_none() || !lacks_store => return,
            None if answer["config"]["name"] != STREAM => return,
            None if answer["config"]["metadata"][STREAM_MARK.0] == STREAM_MARK.1 => return,
            None => "a stream of that name is there for another purpose",
            Some(NOT_FOUND) if !is_of_creation => {
                let config = stream::config(replicas.into(), is_delayed);
                return self.ask_api(io, account, "CREATE", config.to_string().as_bytes());
            }
            Some(number) if !is_of_creation || number == NAME_IN_USE || error["code"] == UNAVAILABLE => return,
            Some(_) => error["description"].as_str().unwrap_or_default(),
        };
        let Some(until) = holds_until(&link.lookup.verdict, now) else { return };
        let name = &self.shard.config.access.account(account).name;
        tracing::error!(
            "MQTT: account '{name}' has no persistent sessions and no retained messages: \
             the stream {STREAM} cannot be created: {}",
            fault.escape_debug()
        );
        self.note_absence(account, until, true);
    }

    fn note_absence(&mut self, account: AccountNo, until: u64, is_fault: bool) {
        let link = self.shard.local.mqtt.link(account);
        match link.presence {
            Presence::Present => return,
            Presence::Unknown => link.begin_round(Vec::new()),
            Presence::Absent { .. } => {}
        }
        (link.presence, link.clock.waits_since) = (Presence::Absent { until, is_fault }, None);
    }
}
