//! The subjects that a server listens to in the system account.

use super::claims::{self, Claims};
use super::options::{self, PageOptions};
use crate::monitor::Facts;
use crate::monitor::live::peer_lists;
use crate::resolver::Resolver;
use crate::shard::system::{COUNT_SUBSCRIBERS, Senders, counts_subjects};

/// What a subscription is for.
#[derive(Clone, Copy)]
pub(super) enum Topic {
    /// A request with options and filters, whose answer names the server.
    Service(Service),
    /// Name, host and id.
    Identity,
    /// The connections of an account, as its event has them.
    AccountConnections,
    /// The subscriptions to a subject here.
    SubscribersHere,
    /// The same on all servers.
    Subscribers,
    /// Another server answers that.
    PollAnswer,
    /// Another server is alive, and may say how many connections an account has there.
    Report,
    /// Another server wants the lists of this one for its live page, or sends its own.
    ListsRequest,
    Lists,
    /// Another server is going.
    Leave,
    /// Something for the resolver.
    Claims(Claims),
}

/// What can be asked with options and filters.
#[derive(Clone, Copy)]
pub(super) enum Service {
    /// A page of monitoring.
    Page(&'static PageOptions),
    /// The same for the account in the subject.
    AccountPage(&'static PageOptions),
    /// Connections and traffic of the account in the subject, or of all.
    AccountStatistics,
    Statistics,
    Health,
    Profile,
    Variables,
    Backup,
    User,
    Reload,
    Kick,
    LameDuck,
}

/// What one server or all of them can be asked.
const OF_SERVERS: &[(&str, Service)] = &[
    ("STATSZ", Service::Statistics),
    ("VARZ", Service::Page(&options::VARZ)),
    ("SUBSZ", Service::Page(&options::SUBSZ)),
    ("CONNZ", Service::Page(&options::CONNZ)),
    ("ROUTEZ", Service::Page(&options::ROUTEZ)),
    ("GATEWAYZ", Service::Page(&options::GATEWAYZ)),
    ("LEAFZ", Service::Page(&options::LEAFZ)),
    ("ACCOUNTZ", Service::Page(&options::ACCOUNTZ)),
    ("JSZ", Service::Page(&options::JSZ)),
    ("HEALTHZ", Service::Health),
    ("PROFILEZ", Service::Profile),
    ("EXPVARZ", Service::Variables),
    ("IPQUEUESZ", Service::Page(&options::IPQUEUESZ)),
    ("RAFTZ", Service::Page(&options::RAFTZ)),
    ("BACKUP", Service::Backup),
];

/// What only a server that is named does.
const OF_ONE_SERVER: &[(&str, Service)] =
    &[("RELOAD", Service::Reload), ("KICK", Service::Kick), ("LDM", Service::LameDuck)];

const OF_ACCOUNTS: &[(&str, Service)] = &[
    ("SUBSZ", Service::AccountPage(&options::ACCOUNT_SUBSZ)),
    ("CONNZ", Service::AccountPage(&options::CONNZ)),
    ("LEAFZ", Service::AccountPage(&options::LEAFZ)),
    ("JSZ", Service::AccountPage(&options::ACCOUNT_JSZ)),
    ("INFO", Service::AccountPage(&options::ACCOUNT_INFO)),
    ("STATZ", Service::AccountStatistics),
];

/// Where the server with this id wants to be told the connections of accounts.
pub(super) fn counts_inbox(id: &str) -> String {
    format!("$SYS._INBOX_.{id}")
}

/// Where it wants the answers to one of its polls.
pub(super) fn poll_inbox(id: &str, poll: impl std::fmt::Display) -> String {
    format!("$SYS._INBOX.{id}.{poll}")
}

/// Where it wants the lists of the others.
pub(super) fn lists_inbox(id: &str) -> String {
    format!("$SYS._INBOX.{id}.live.lists")
}

/// The patterns of this server, and what each is for.
pub(super) fn subscriptions(facts: &Facts, resolver: Option<&Resolver>) -> (Vec<(String, Senders)>, Vec<Topic>) {
    let id = &*facts.server_id;
    let mut all = vec![
        ("$SYS.REQ.SERVER.PING".to_owned(), Topic::Service(Service::Statistics)),
        ("$SYS.REQ.SERVER.PING.IDZ".to_owned(), Topic::Identity),
        (format!("$SYS.REQ.SERVER.{id}.IDZ"), Topic::Identity),
        ("$SYS.REQ.ACCOUNT.*.CONNS".to_owned(), Topic::AccountConnections),
        ("$SYS.REQ.USER.*.INFO".to_owned(), Topic::Service(Service::User)),
        (COUNT_SUBSCRIBERS.to_owned(), Topic::SubscribersHere),
        ("$SYS.DEBUG.SUBSCRIBERS".to_owned(), Topic::Subscribers),
        (poll_inbox(id, "*"), Topic::PollAnswer),
        (counts_inbox(id), Topic::Report),
        (counts_subjects("*")[0].concat(), Topic::Report),
        ("$SYS.SERVER.*.STATSZ".to_owned(), Topic::Report),
        ("$SYS.SERVER.*.LAMEDUCK".to_owned(), Topic::Leave),
        ("$SYS.SERVER.*.SHUTDOWN".to_owned(), Topic::Leave),
    ];
    for (kind, whom, services) in [
        ("SERVER", "PING", OF_SERVERS),
        ("SERVER", id, OF_SERVERS),
        ("SERVER", id, OF_ONE_SERVER),
        ("ACCOUNT", "*", OF_ACCOUNTS),
    ] {
        all.extend(
            services.iter().map(|(name, what)| (format!("$SYS.REQ.{kind}.{whom}.{name}"), Topic::Service(*what))),
        );
    }
    if facts.options.may_replicate() {
        all.extend([(peer_lists::SUBJECT.to_owned(), Topic::ListsRequest), (lists_inbox(id), Topic::Lists)]);
    }
    if facts.options.access.operators.resolver().is_some() {
        all.extend(claims::subscriptions(resolver.and_then(Resolver::kind), id));
    }
    all.into_iter().map(|(pattern, topic)| ((pattern, topic.senders()), topic)).unzip()
}

impl Topic {
    fn senders(self) -> Senders {
        match self {
            Self::Service(Service::User) | Self::Subscribers => Senders::Clients,
            Self::PollAnswer | Self::Report | Self::Leave | Self::Lists => Senders::Servers,
            Self::Claims(claims) => claims.senders(),
            Self::Service(_)
            | Self::Identity
            | Self::AccountConnections
            | Self::SubscribersHere
            | Self::ListsRequest => Senders::Anybody,
        }
    }
}

/// The token of a subject at this index; empty if there is none.
pub(super) fn token(subject: &[u8], index: usize) -> String {
    String::from_utf8_lossy(crate::base::subject::tokens(subject).nth(index).unwrap_or_default()).into_owned()
}
