//! The other end of a leafnode connection, and the link settings that follow from it and from the server's.

use std::rc::Rc;
use std::sync::Arc;

use tokio::sync::mpsc;

use crate::auth::{AccountNo, UserInfo, UserLimits};
use crate::config::access::permissions::{SubjectRule, SubjectRules};
use crate::config::leafnodes::domains::CLIENT_SUBJECTS;
use crate::shard::neighbours::handover::{Event, Instruction, LeafSettings, LinkSettings, Role};
use crate::shard::service::RequestPath;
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
    /// At a leafnode, that of the hub's whole cluster. A server without JetStream names none itself.
    pub(super) hub_domain: String,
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

    /// Which requests to JetStream take this connection. All do where the edge cannot bridge any.
    fn request_path(&self) -> RequestPath {
        let Crossing { requests, is_indirect, has_bridge, .. } = self.crossing;
        let rules = |permitted: &SubjectRules, denied: &[String]| {
            let all = is_indirect.then(|| ">".to_owned());
            [permitted.clone(), denying(denied.iter().cloned().chain(all))]
        };
        let imports = rules(&self.permitted.imports, &self.denied.imports);
        let exports = rules(&self.permitted.exports, &self.denied.exports);
        if requests && has_bridge {
            RequestPath::new(&self.hub_domain, &imports, &exports)
        } else {
            RequestPath::default()
        }
    }

    /// The same, if it leads from an edge to the hub, as far as the edge can tell.
    pub(super) fn path_to_hub(&self) -> Option<RequestPath> {
        let Crossing { requests, is_indirect, has_bridge, .. } = self.crossing;
        (requests && self.is_spoke && !(is_indirect && has_bridge)).then(|| self.request_path())
    }

    fn link_settings(&self, settings: &Settings) -> LinkSettings {
        let options = &settings.options;
        let (link, limits) = (&options.leafnodes.link, settings.access.account(self.account).limits);
        let least = |limits: [Option<usize>; 3]| limits.into_iter().flatten().min();
        // The servers of one JetStream pass messages of any size on to each other, with headers of their own.
        let is_between_servers = self.crossing.requests && settings.access.account(self.account).is_system;
        let added_bytes = if is_between_servers { crate::wire::headers::HEADERS_MAX } else { 0 };
        let mut streams = stream_subjects(settings, self.account, self.crossing);
        if self.account == AccountNo::DEFAULT {
            streams.exports.extend(services::streaming_subjects(&Info::of(settings)));
        }
        let rules = |permitted: &SubjectRules, denied: &[String], streams: &[String]| {
            vec![permitted.clone(), denying(denied.iter().chain(streams).cloned())]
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
                request_path: Some(self.request_path()).filter(RequestPath::is_restricted),
                user: self.user.clone(),
                version: self.version.clone(),
                max_payload: least([
                    Some(options.max_payload + added_bytes),
                    limits.max_payload,
                    self.limits.max_payload,
                ]),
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

fn denying(subjects: impl Iterator<Item = String>) -> SubjectRules {
    SubjectRules { allow: None, deny: subjects.map(|subject| SubjectRule { subject, queue: None }).collect() }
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
    let mut imports =
        Vec::from_iter(requests.chain(replication.into_iter().filter(|_| facts.is_system)).map(str::to_owned));
    // Likewise one store answers the links of MQTT, and one stream takes a dead letter.
    if !crossing.requests && settings.access.system_account().is_none_or(|system| system == account) {
        imports.extend([crate::wire::mqtt::link::PREFIX, crate::wire::dead_letters::PREFIX].map(|it| format!("{it}>")));
    }
    let own = settings.info.domain.iter().filter(|_| !crossing.requests).map(|domain| format!("$JS.{domain}.API.>"));
    Flows { exports: imports.iter().cloned().chain(own).collect(), imports }
}
