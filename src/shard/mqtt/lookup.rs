//! Whether an account has a store. The first link that finds none creates it, as a client of JetStream's API.
//!
//! Without a store, publishes are acknowledged unstored. So it is absent only if the configuration rules it out, JetStream says so,
//! or the other servers have said that they have no JetStream for this one. Silence and missing interest prove nothing: they may be
//! an election, or a route that is not up yet. Only the configuration outweighs that a store has been heard.

use std::sync::atomic::Ordering::Relaxed;

use serde_json::Value;

use super::link::Presence;
use super::publish::Parts;
use super::{Inbox, MqttHandler};
use crate::auth::AccountNo;
use crate::config::listeners::mqtt::Keeper;
use crate::shard::io::Io;
use crate::wire::errors::CloseReason;
use crate::wire::mqtt::link::{STREAM, STREAM_MARK};
use crate::wire::mqtt::{Reason, stream};

const LOOKUP_INTERVAL_NS: u64 = 1_000_000_000;
/// How long a store is taken to be absent, unless it is heard of.
const ABSENCE_NS: u64 = 2_000_000_000;
/// Errors of the API.
const NOT_FOUND: u64 = 10059;
const NOT_ENABLED: u64 = 10039;
const NAME_IN_USE: u64 = 10058;
const UNAVAILABLE: u64 = 503;

impl MqttHandler<'_> {
    /// A frame has not been answered.
    pub(super) fn look_for_store<I: Io>(&mut self, io: &mut I, account: AccountNo) {
        let (link, now) = (self.shard.local.mqtt.link(account), self.shard.local.now);
        if now < link.clock.next_lookup {
            return;
        }
        link.clock.next_lookup = now + LOOKUP_INTERVAL_NS;
        let (keeper, facts) = (self.shard.config.mqtt.keeper, self.shard.config.access.account(account));
        // A JWT is the same everywhere, but the file of a server without JetStream need not say which accounts have it.
        let is_told = keeper == Keeper::Itself || self.shard.config.access.token(&facts.name).is_some();
        let is_ruled_out = is_told && facts.storage.is_none();
        // The default account has JetStream without anybody having asked for that.
        let is_expected = facts.storage.is_some() && account != AccountNo::DEFAULT;
        let linked = self.shard.config.mqtt.linked_accounts.as_ref();
        let has_no_hub = keeper == Keeper::Hub
            && (self.shard.local.shared.are_hubs_foreign.load(Relaxed)
                || linked.is_some_and(|names| names.iter().all(|name| **name != *facts.name)));
        let is_up_to_cluster = keeper == Keeper::Cluster || has_no_hub;
        if keeper == Keeper::Nobody || is_ruled_out {
            self.give_up_store(account);
        } else if has_no_hub && linked.is_some() {
            self.note_absence(account, false);
        } else if !is_up_to_cluster || self.shard.router.accounts[account].services.has_jetstream() {
            self.ask_api(io, account, "INFO", b"");
        } else if !is_expected && self.shard.local.shared.is_cluster_without_streams.load(Relaxed) {
            self.note_absence(account, false);
        }
    }

    /// The configuration rules a store out. A reload may have done so while there was one, with sessions.
    fn give_up_store(&mut self, account: AccountNo) {
        let link = self.shard.local.mqtt.link(account);
        if std::mem::replace(&mut link.presence, Presence::Unknown) == Presence::Present {
            for slot in Vec::from_iter(link.by_cid.values().copied()) {
                if self.shard.local.mqtt.client(slot).session.is_some() {
                    self.shard.close(slot, CloseReason::Mqtt(Reason::ServerUnavailable));
                }
            }
            // Fetches that were under way ask again, and so find their end.
            self.shard.local.begin_round(account);
        }
        self.note_absence(account, false);
    }

    fn has_own_jetstream(&self, account: AccountNo) -> bool {
        self.shard.config.mqtt.keeper == Keeper::Itself && self.shard.config.access.account(account).storage.is_some()
    }

    fn ask_api<I: Io>(&mut self, io: &mut I, account: AccountNo, call: &str, payload: &[u8]) {
        let link = self.shard.local.mqtt.link(account);
        let (subject, inbox) = (format!("$JS.API.STREAM.{call}.{STREAM}"), format!("_INBOX.{:x}", link.lookup_id));
        self.listen_for_link(account, account, Inbox::Lookup, || inbox.clone().into_bytes());
        self.send_for_link(
            io,
            account,
            Parts { subject: subject.as_bytes(), reply: inbox.as_bytes(), headers: b"", payload },
        );
    }

    /// Takes an answer of the API.
    pub(super) fn take_lookup<I: Io>(&mut self, io: &mut I, account: AccountNo, answer: &[u8]) {
        let Ok(answer) = serde_json::from_slice::<Value>(answer) else { return };
        let may_create = self.has_own_jetstream(account);
        let (error, link) = (&answer["error"], self.shard.local.mqtt.link(account));
        let is_of_creation = answer["type"].as_str().is_some_and(|name| name.ends_with("create_response"));
        let fault = match error["err_code"].as_u64() {
            _ if link.clock.waits_since.is_none() => return,
            None if answer["config"]["metadata"][STREAM_MARK.0] == STREAM_MARK.1 => return,
            None => "a stream of that name is there for another purpose",
            Some(NOT_FOUND | NOT_ENABLED) if !may_create => return self.note_absence(account, false),
            Some(NOT_FOUND) if !is_of_creation => {
                let config = stream::config(self.shard.config.mqtt.replicas().into());
                return self.ask_api(io, account, "CREATE", config.to_string().as_bytes());
            }
            Some(number) if !is_of_creation || number == NAME_IN_USE || error["code"] == UNAVAILABLE => return,
            Some(_) => error["description"].as_str().unwrap_or_default(),
        };
        let name = &self.shard.config.access.account(account).name;
        tracing::error!(
            "MQTT: account '{name}' has no persistent sessions and no retained messages: \
             the stream {STREAM} cannot be created: {}",
            fault.escape_debug()
        );
        self.note_absence(account, true);
    }

    fn note_absence(&mut self, account: AccountNo, is_fault: bool) {
        let (link, until) = (self.shard.local.mqtt.link(account), self.shard.local.now + ABSENCE_NS);
        if link.presence == Presence::Present {
            return;
        }
        (link.presence, link.clock.waits_since) = (Presence::Absent { until, is_fault }, None);
        link.begin_round(Vec::new());
        self.shard.local.mqtt.active.insert(account);
    }
}
