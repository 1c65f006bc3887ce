//! The other end of a leafnode connection, and the link settings that follow from it and from the server's.

use std::rc::Rc;
use std::sync::Arc;

use tokio::sync::mpsc;

use crate::auth::{AccountNo, UserInfo, UserLimits};
use crate::config::access::permissions::{SubjectRule, SubjectRules};
use crate::config::leafnodes::domains::CLIENT_SUBJECTS;
use crate::shard::neighbours::handover::{Event, Instruction, LeafSettings, LinkSettings, Role};
use crate::shard::service::purpose::CALLS_OF_ALL;
use crate::topology::documents::Info;
use crate::topology::extension::Crossing;
use crate::topology::greeting::Greeting;
use crate::topology::node::{Adopted, Node};
use crate::topology::services;
use crate::topology::settings::Settings;
use crate::wire::errors::CloseReason;
use crate::wire::tls::TlsFacts;

/// By these nats-server replicates streams in the system account.
const REPLICATION_SUBJECTS: [&str; 2] = ["$JSC.>", "$NRG.>"];
/// The same without those of tunnels, which have a token more.
const FOREIGN_REPLICATION_SUBJECTS: [&str; 2] = ["$JSC.>", "$NRG.*.*"];

/// What the handshake has found out. Fields are as in [`LinkSettings`] and [`LeafSettings`].
pub(super) struct Peer {
    pub(super) server_id: String,
    pub(super) server_name: String,
    pub(super) version: String,
    pub(super) cluster: String,
    /// The domain of its JetStream.
    pub(super) domain: String,
    pub(super) headers: bool,
    /// The version of the protocol that it speaks.
    pub(super) protocol: i32,
    pub(super) compression: &'static str,
    pub(super) has_dialled: bool,
    pub(super) is_spoke: bool,
    pub(super) is_isolated: bool,
    pub(super) account: AccountNo,
    pub(super) user: Arc<UserInfo>,
    pub(super) limits: UserLimits,
    /// The permissions of the leafnode's user.
    pub(super) permitted: Flows<SubjectRules>,
    /// The deny lists of the remote.
    pub(super) denied: Flows<Vec<String>>,
    /// The two sides may become one JetStream.
    pub(super) may_extend: bool,
    pub(super) takes_request_ids: bool,
    pub(super) crossing: Crossing,
}

/// Something for each direction of messages, as this server sees them.
#[derive(Default, PartialEq)]
pub(super) struct Flows<T> {
    pub(super) imports: T,
    pub(super) exports: T,
}

/// A leafnode connection that a shard has.
pub(super) struct Joined {
    pub(super) peer: Peer,
    pub(super) events: mpsc::Receiver<Event>,
    /// How log lines about it begin.
    pub(super) label: String,
    pub(super) tls: Option<Arc<TlsFacts>>,
    node: Rc<Node>,
    adopted: Adopted,
    link_settings: LinkSettings,
}

impl Peer {
    /// Hands the connection to a shard.
    pub(super) fn join(self, node: &Rc<Node>, greeting: Greeting) -> Joined {
        let (settings, label) = (node.settings(), greeting.to_string());
        let (local, remote) = (settings.info.domain.as_deref().unwrap_or_default(), &self.domain);
        if local != remote {
            tracing::info!("{label} - JetStream using domains: local {local:?}, remote {remote:?}");
        } else if !local.is_empty() && !self.may_extend {
            tracing::warn!(
                "{label} - Both sides have the JetStream domain {local:?}, but each keeps its own streams; \
                 give them different domains to reach the other's"
            );
        }
        let (link_settings, tls) = (self.link_settings(&settings), greeting.connection.tls().cloned());
        let (adopted, events) = node.adopt(greeting, link_settings.clone(), node.next_shard());
        Joined { peer: self, events, label, tls, node: node.clone(), adopted, link_settings }
    }

    /// Whether the requests of the account to JetStream take this connection. Where they can be bridged instead, it has to lead to
    /// the hub itself, and to pass all of them and their answers, which may have any subject.
    pub(super) fn is_path(&self) -> bool {
        let Crossing { requests, is_indirect, has_bridge, .. } = self.crossing;
        let is_free = self.permitted == Flows::default() && self.denied == Flows::default();
        requests && self.is_spoke && (!has_bridge || is_free && !is_indirect)
    }

    /// The requests that are bridged instead. A second copy could be held up here, and run long after the answer to the first.
    fn bridged_subjects(&self) -> Vec<String> {
        let is_bridged = self.crossing.requests && self.crossing.has_bridge && !self.is_path();
        let of_domain = (!self.domain.is_empty()).then(|| format!("$JS.{}.API", self.domain));
        let prefixes = of_domain.into_iter().chain(["$JS.API".to_owned()]).filter(|_| is_bridged);
        prefixes.flat_map(|prefix| CALLS_OF_ALL.map(|call| format!("{prefix}.{call}"))).collect()
    }

    fn link_settings(&self, settings: &Settings) -> LinkSettings {
        let options = &settings.options;
        let (link, limits) = (&options.leafnodes.link, settings.access.account(self.account).limits);
        let least = |limits: [Option<usize>; 3]| limits.into_iter().flatten().min();
        let mut streams = stream_subjects(settings, self.account, self.crossing);
        if self.account == AccountNo::DEFAULT {
            streams.exports.extend(services::streaming_subjects(&Info::of(settings)));
        }
        let bridged = self.bridged_subjects();
        let rules = |permitted: &SubjectRules, denied: &[String], streams: &[String]| {
            let deny = denied
                .iter()
                .chain(streams)
                .chain(&bridged)
                .map(|subject| SubjectRule { subject: subject.clone(), queue: None });
            vec![permitted.clone(), SubjectRules { allow: None, deny: deny.collect() }]
        };
        LinkSettings {
            server_id: self.server_id.clone(),
            server_name: if self.server_name.is_empty() { &self.server_id } else { &self.server_name }.clone(),
            role: Role::Leafnode(LeafSettings {
                account: self.account,
                cluster: self.cluster.clone(),
                is_spoke: self.is_spoke,
                is_isolated: self.is_isolated || options.leafnodes.isolates,
                shares_jetstream: self.crossing.requests,
                user: self.user.clone(),
                version: self.version.clone(),
                max_payload: least([Some(options.max_payload), limits.max_payload, self.limits.max_payload]),
                max_subscriptions: least([
                    Some(options.max_subscriptions).filter(|max| *max > 0),
                    limits.max_subscriptions,
                    self.limits.max_subscriptions,
                ]),
            }),
            has_dialled: self.has_dialled,
            is_configured: self.has_dialled,
            headers: self.headers && settings.info.headers,
            traces: self.headers && self.protocol >= crate::topology::documents::PROTOCOL,
            takes_request_ids: self.takes_request_ids,
            imports: rules(&self.permitted.imports, &self.denied.imports, &streams.imports),
            exports: rules(&self.permitted.exports, &self.denied.exports, &streams.exports),
            compression: self.compression,
            ping_interval: options.ping_interval,
            ping_max: options.ping_max,
            write_deadline: link.write_deadline.unwrap_or(options.write_deadline),
            retries_writes: link.retries_writes.unwrap_or(true),
        }
    }
}

impl Joined {
    /// Tells the shard what has changed in the settings or in `peer`.
    pub(super) fn renew(&mut self) {
        self.node.renew(self.adopted, &mut self.link_settings, self.peer.link_settings(&self.node.settings()));
    }

    pub(super) fn say(&self, lines: Vec<u8>) {
        self.node.instruct(self.adopted, Instruction::Say(lines));
    }

    /// Returns when the interest of the other side is withdrawn. Until then a successor would look like a loop.
    pub(super) async fn close(mut self, reason: CloseReason) {
        self.node.instruct(self.adopted, Instruction::Close(reason));
        while self.events.recv().await.is_some() {}
    }
}

/// The subjects that must not cross, so that one JetStream answers a request: those that name no domain, and on the
/// way out those that name this server's. An empty `default_js_domain` asks for all to cross.
fn stream_subjects(settings: &Settings, account: AccountNo, crossing: Crossing) -> Flows<Vec<String>> {
    let facts = settings.access.account(account);
    if settings.options.default_js_domains.get(&*facts.name).is_some_and(String::is_empty) {
        return Flows::default();
    }
    let replication = if crossing.tunnels { FOREIGN_REPLICATION_SUBJECTS } else { REPLICATION_SUBJECTS };
    let requests = CLIENT_SUBJECTS.iter().map(|(subject, _)| *subject).filter(|_| !crossing.requests);
    let imports =
        Vec::from_iter(requests.chain(replication.into_iter().filter(|_| facts.is_system)).map(str::to_owned));
    let own = settings.info.domain.iter().filter(|_| !crossing.requests).map(|domain| format!("$JS.{domain}.API.>"));
    Flows { exports: imports.iter().cloned().chain(own).collect(), imports }
}
