//! The subjects on which JetStream takes requests, and the tags of its subscriptions.
//!
//! A standalone server takes all of them on every shard. In a cluster, acknowledgements, pull requests and direct gets
//! are taken by the leader of their stream alone: they cross one route, and get a 503 while there is no leader. All
//! other requests reach every server.

use super::Server;
use super::api::config::stream::StreamConfig;
use super::api::subjects::{ACCOUNT_INFO, ACK, API, FLOW_CONTROL};
use super::cluster::Mode;
use crate::auth::AccountNo;
use crate::base::server_id::name_hash;
use crate::shard::service::purpose::CALLS_OF_ALL;
use crate::shard::service::{Outbox, Subscription};

/// Tags of subscriptions, and flows, are not below this: NATS Streaming has the others.
pub(crate) const TAGS: u64 = 1 << 60;
pub(super) const REQUESTS: u64 = TAGS;
pub(super) const ACKS: u64 = 2 << 60;
const FLOW_CONTROLS: u64 = 3 << 60;
/// The bits in which those three differ.
pub(super) const KINDS: u64 = 3 << 60;
/// Beside one of them: only a stream's leader subscribes, and the tag names that stream as those of its subjects do.
pub(super) const OF_LEADER: u64 = 1 << 63;

/// Subjects that clients publish to under the name of a domain, too.
pub(super) const BUCKETS: [&[u8]; 2] = [b"$KV.", b"$OBJ."];

/// A subject with wildcards, and the tag of the subscription to it.
pub(super) type Pattern = (u64, Vec<u8>);

/// What each shard takes in an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Scope {
    #[default]
    Nothing,
    Everything,
    /// What is not for the leaders alone.
    Shared,
}

impl Scope {
    pub(super) fn of(server: &Server, account: AccountNo) -> Self {
        match server.membership.mode {
            _ if server.accounts.is_gone(account) => Self::Nothing,
            Mode::Standalone => Self::Everything,
            // No server can tell that no other answers what the account does not import.
            _ if server.accounts.is_answered_elsewhere(account, ACCOUNT_INFO) => Self::Nothing,
            Mode::Undecided | Mode::Clustered => Self::Shared,
        }
    }

    /// Brings this shard's subscriptions in an account from `self` to `wanted`.
    pub(super) fn change_to(&mut self, wanted: Self, server: &Server, account: AccountNo, out: &mut Outbox) {
        if *self == wanted {
            return;
        }
        for (tag, pattern) in std::mem::replace(self, wanted).patterns(server) {
            out.unsubscribe(account, tag, &pattern);
        }
        for (tag, pattern) in wanted.patterns(server) {
            out.subscribe(&Subscription { account, pattern, tag, of_own_shard: true });
        }
    }

    fn patterns(self, server: &Server) -> Vec<Pattern> {
        match self {
            Self::Nothing => Vec::new(),
            Self::Everything => {
                let answers = [(ACKS, ACK), (FLOW_CONTROLS, FLOW_CONTROL)];
                requests(server, ">").chain(answers.map(|(tag, prefix)| (tag, [prefix, b">"].concat()))).collect()
            }
            Self::Shared => {
                let patterns = Vec::from_iter(CALLS_OF_ALL.iter().flat_map(|call| api_subjects(server, call)));
                vec![(REQUESTS, patterns.join(&b' '))]
            }
        }
    }
}

/// A call under the plain prefix, and under that of the server's domain.
pub(super) fn api_subjects(server: &Server, call: &str) -> impl Iterator<Item = Vec<u8>> + use<> {
    let of_domain = server.options.domain.as_ref().map(|domain| format!("$JS.{domain}.API.{call}").into_bytes());
    [[API, call.as_bytes()].concat()].into_iter().chain(of_domain)
}

/// The subjects of the direct gets for a stream.
pub(super) fn direct_gets(server: &Server, stream: &str) -> impl Iterator<Item = Vec<u8>> + use<> {
    api_subjects(server, &format!("DIRECT.GET.{stream}")).chain(api_subjects(server, &format!("DIRECT.GET.{stream}.>")))
}

fn requests(server: &Server, call: &str) -> impl Iterator<Item = Pattern> + use<> {
    api_subjects(server, call).map(|pattern| (REQUESTS, pattern))
}

/// The domain and the hash of an account, each with a dot, as the long subjects of acknowledgements and flow control have them.
pub(super) fn ack_scope(server: &Server, account: &str) -> String {
    format!(
        "{}.{}.",
        server.options.domain.as_deref().unwrap_or("_"),
        String::from_utf8_lossy(&name_hash::<8>(account))
    )
}

/// What the leader of a stream in a cluster takes beside the stream's subjects.
pub(super) fn of_leader(server: &Server, account: &str, config: &StreamConfig) -> Vec<Pattern> {
    let (stream, domain) = (&config.name, server.options.domain.as_deref());
    let scope = ack_scope(server, account);
    // The long forms have the domain where the short ones have the stream.
    let (ack, flow) = if stream == domain.unwrap_or("_") { ("*.*.*.*.*.*", "*.*") } else { (">", ">") };
    let mut patterns = vec![
        (ACKS, format!("$JS.ACK.{stream}.{ack}").into_bytes()),
        (ACKS, format!("$JS.ACK.{scope}{stream}.*.*.*.*.*.>").into_bytes()),
        (FLOW_CONTROLS, format!("$JS.FC.{stream}.{flow}").into_bytes()),
        (FLOW_CONTROLS, format!("$JS.FC.{scope}{stream}.*.*").into_bytes()),
    ];
    patterns.extend(requests(server, &format!("CONSUMER.MSG.NEXT.{stream}.>")));
    if config.allow_direct {
        patterns.extend(direct_gets(server, stream).map(|pattern| (REQUESTS, pattern)));
    }
    if let Some(domain) = domain {
        let is_of_bucket = |subject: &&String| BUCKETS.iter().any(|bucket| subject.as_bytes().starts_with(bucket));
        let of_buckets = config.subjects.iter().filter(is_of_bucket);
        patterns.extend(of_buckets.map(|subject| (REQUESTS, format!("$JS.{domain}.API.{subject}").into_bytes())));
    }
    patterns
}

/// All that clients send to a stream or its consumers, or ask about them.
pub(super) fn all_of_stream(server: &Server, account: &str, config: &StreamConfig) -> Vec<Vec<u8>> {
    let calls =
        [("STREAM.*", ""), ("STREAM.*.*", ""), ("CONSUMER.*", ""), ("CONSUMER.*", ".>"), ("CONSUMER.*.*", ".*")];
    let calls = calls.iter().flat_map(|(call, rest)| api_subjects(server, &format!("{call}.{}{rest}", config.name)));
    let of_leader = of_leader(server, account, config).into_iter().map(|(_, pattern)| pattern);
    calls.chain(of_leader).chain(config.subjects.iter().map(|subject| subject.clone().into_bytes())).collect()
}

/// The requests that clients commonly send to the meta leader.
pub(super) fn of_meta_leader(server: &Server) -> Vec<Vec<u8>> {
    let calls = [
        "INFO",
        "STREAM.NAMES",
        "STREAM.LIST",
        "STREAM.INFO.*",
        "STREAM.CREATE.*",
        "STREAM.UPDATE.*",
        "STREAM.DELETE.*",
    ];
    calls.iter().flat_map(|call| api_subjects(server, call)).collect()
}
