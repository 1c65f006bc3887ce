//! A sourcer as a client of its origin: its subjects, its consumer there, and the requests that it sends.

use serde_json::{Value, json};

use super::PATIENCE_NS;
use crate::auth::AccountNo;
use crate::jetstream::api::config::consumer_rules::COPIER;
use crate::jetstream::api::config::origins::StreamSource;
use crate::jetstream::api::config::stream::{RetentionPolicy, StreamConfig};
use crate::jetstream::api::subjects::AckSubject;
use crate::shard::service::{Letter, Outbox};

/// A client of one origin.
#[derive(Debug)]
pub(super) struct OriginClient {
    account: AccountNo,
    origin: StreamSource,
    /// Where answers come.
    inbox: Vec<u8>,
    /// Where messages come: the same, unless they come from another account.
    delivery: Vec<u8>,
    /// The name of the consumer there.
    consumer: String,
    /// There may be such a consumer.
    has_joined: bool,
    acknowledges: Acknowledges,
}

/// How an origin learns that it need not keep a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Acknowledges {
    /// It does not: it keeps them anyway, or not for this copy.
    Nothing,
    Each,
    /// With the answers to questions about the flow.
    ByFlow,
}

impl OriginClient {
    pub(super) fn new(account: AccountNo, config: &StreamConfig, origin: &StreamSource) -> Self {
        let kind = if config.mirror.is_some() { 'M' } else { 'S' };
        // The same after a restart, so that a consumer that is kept is found again.
        let parts = format!("{}\0{}\0{:?}", config.name, origin.full_name(), origin.filters());
        let hash = format!("{:016x}", xxhash_rust::xxh3::xxh3_64(parts.as_bytes()));
        let inbox = format!("$JS.{kind}.{}", &hash[..8]);
        let prefix = origin.external.as_ref().map(|external| &external.deliver).filter(|prefix| !prefix.is_empty());
        let delivery = match (&origin.consumer, prefix) {
            (Some(consumer), _) => consumer.deliver_subject.clone(),
            (None, Some(prefix)) => format!("{prefix}.{kind}.{}", &hash[..8]),
            (None, None) => inbox.clone(),
        };
        let consumer = origin.consumer.as_ref().map(|consumer| consumer.name.clone());
        Self {
            account,
            origin: origin.clone(),
            inbox: inbox.into_bytes(),
            delivery: delivery.into_bytes(),
            consumer: consumer.unwrap_or_else(|| format!("{COPIER}{kind}_{}", &hash[8..])),
            has_joined: false,
            acknowledges: if origin.consumer.is_some() { Acknowledges::ByFlow } else { Acknowledges::Nothing },
        }
    }

    pub(super) fn account(&self) -> AccountNo {
        self.account
    }

    pub(super) fn origin(&self) -> &StreamSource {
        &self.origin
    }

    /// Where answers come. Also the name of the source among the positions.
    pub(super) fn inbox(&self) -> &[u8] {
        &self.inbox
    }

    pub(super) fn consumer(&self) -> &str {
        &self.consumer
    }

    pub(super) fn acknowledges(&self) -> Acknowledges {
        self.acknowledges
    }

    /// What it listens to.
    pub(super) fn subjects(&self) -> impl Iterator<Item = &[u8]> {
        let delivery = Some(&*self.delivery).filter(|delivery| *delivery != self.inbox);
        std::iter::once(&*self.inbox).chain(delivery)
    }

    /// Whether its consumer has sent the message with this subject for the acknowledgement.
    pub(super) fn has_ordered(&self, ack: &AckSubject<'_>) -> bool {
        self.consumer.as_bytes() == ack.consumer && self.origin.name.as_bytes() == ack.stream
    }

    /// Asks what the origin is like.
    pub(super) fn ask_for_info(&self, out: &mut Outbox) {
        self.ask(out, &format!("STREAM.INFO.{}", self.origin.name), b"");
    }

    /// Chooses the kind and the name of the next consumer, by the origin's retention if that is known.
    pub(super) fn choose_consumer(&mut self, retention: Option<RetentionPolicy>, random: &mut fastrand::Rng) {
        if self.origin.consumer.is_none() {
            self.acknowledges = match retention {
                Some(RetentionPolicy::Interest | RetentionPolicy::WorkQueue) if self.origin.external.is_some() => {
                    Acknowledges::ByFlow
                }
                Some(RetentionPolicy::Interest | RetentionPolicy::WorkQueue) => Acknowledges::Each,
                Some(RetentionPolicy::Limits) => Acknowledges::Nothing,
                // What has been found out stays.
                None => self.acknowledges,
            };
        }
        if self.acknowledges == Acknowledges::Nothing {
            // Another one each time: the last may live on for a while.
            let tail: String = std::iter::repeat_with(|| random.alphanumeric()).take(8).collect();
            let name = self.consumer.split('-').next().unwrap_or_default();
            self.consumer = format!("{name}-{tail}");
        }
    }

    /// The origin has refused a consumer without acknowledgements.
    pub(super) fn switch_to_flow_acks(&mut self) {
        (self.acknowledges, self.has_joined) = (Acknowledges::ByFlow, false);
    }

    /// Asks for a consumer. One that does not last begins behind message `last`.
    pub(super) fn create_consumer(&mut self, out: &mut Outbox, last: u64) {
        self.has_joined = true;
        let request = self.consumer_request(last).to_string();
        self.ask(out, &format!("CONSUMER.CREATE.{}.{}", self.origin.name, self.consumer), request.as_bytes());
    }

    /// Has a consumer that lasts begin behind message `last`.
    pub(super) fn reset_consumer(&self, out: &mut Outbox, last: u64) {
        // One of others has its own place: what was copied before is passed over.
        let request = match self.origin.consumer {
            Some(_) => String::new(),
            None => json!({ "seq": last.saturating_add(1) }).to_string(),
        };
        self.ask(out, &format!("CONSUMER.RESET.{}.{}", self.origin.name, self.consumer), request.as_bytes());
    }

    /// Ends the consumer, if it has asked for one.
    pub(super) fn delete_consumer(&mut self, out: &mut Outbox) {
        if std::mem::take(&mut self.has_joined) {
            let subject = format!("{}.CONSUMER.DELETE.{}.{}", self.origin.api(), self.origin.name, self.consumer);
            out.post(&Letter::request(self.account, subject.as_bytes()), |_| ());
        }
    }

    fn ask(&self, out: &mut Outbox, call: &str, body: &[u8]) {
        let subject = format!("{}.{call}", self.origin.api());
        let request = Letter::request(self.account, subject.as_bytes());
        let letter = Letter { reply: &self.inbox, payload_bytes: body.len(), ..request };
        out.post(&letter, |bytes| bytes.extend_from_slice(body));
    }

    /// The consumer that is asked for.
    fn consumer_request(&self, last: u64) -> Value {
        let mut config = json!({
            "deliver_subject": String::from_utf8_lossy(&self.delivery), "replay_policy": "instant", "flow_control": true,
            "idle_heartbeat": 1_000_000_000, "num_replicas": 1, "max_deliver": -1, "direct": true,
        });
        let filters = self.origin.filters();
        match &filters[..] {
            [] => {}
            [one] => config["filter_subject"] = json!(one),
            several => config["filter_subjects"] = json!(several),
        }
        let start = &self.origin;
        if self.acknowledges == Acknowledges::ByFlow {
            config["durable_name"] = json!(self.consumer);
            config["ack_policy"] = json!("flow_control");
            config["deliver_policy"] = json!("all");
        } else if self.acknowledges == Acknowledges::Each {
            config["durable_name"] = json!(self.consumer);
            config["ack_policy"] = json!("explicit");
            config["ack_wait"] = json!(PATIENCE_NS);
            config["max_ack_pending"] = json!(-1);
            config["deliver_policy"] = json!("all");
        } else {
            config["ack_policy"] = json!("none");
            config["mem_storage"] = json!(true);
            config["inactive_threshold"] = json!(PATIENCE_NS);
            if last > 0 || start.opt_start_seq > 0 {
                config["deliver_policy"] = json!("by_start_sequence");
                config["opt_start_seq"] = json!(if last > 0 { last.saturating_add(1) } else { start.opt_start_seq });
            } else if !start.opt_start_time.is_none() {
                config["deliver_policy"] = json!("by_start_time");
                config["opt_start_time"] = json!(start.opt_start_time);
            } else {
                config["deliver_policy"] = json!("all");
            }
        }
        json!({ "stream_name": self.origin.name, "config": config })
    }
}
