//! JetStream and NATS Streaming among several servers: who replicates with whom, and who is refused.
//!
//! The Leats that have JetStream of the same domain form one system, in a cluster and across gateways. Any other two
//! servers with the same service would both answer a request, so they are not connected. Members of one meta group stay one
//! system while a rolling update changes their domain.

use std::collections::BTreeSet;
use std::io;

use super::documents::Info;
use super::greeting::Failure;
use super::node::Node;
use super::settings::Settings;
use crate::config::access::permissions::{SubjectRule, SubjectRules};
use crate::config::values::SHARDS_MAX;
use crate::streaming::partition;

/// Requests to JetStream that name no domain.
const JETSTREAM_API: &str = "$JS.API.>";
/// Acknowledgements, and answers to flow control.
const JETSTREAM_REPLIES: [&str; 2] = ["$JS.ACK.>", "$JS.FC.>"];

/// In the refusals of [`check`], by which the other server recognises them too.
const BOTH_HAVE: &str = "both have";

/// The only obstacle that leaves the connection to the clients of core NATS.
const NO_COMMON_VERSION: &str = "they have no cluster version in common";

/// Says at the start what this server serves to the clients of others.
pub(super) fn announce(settings: &Settings) {
    let Settings { options, info, .. } = settings;
    if !options.is_clustered() {
        if let Some(domain) = &info.domain {
            tracing::info!("JetStream has the domain {domain:?}");
        }
        return;
    }
    if info.jetstream {
        let domain = info.domain.as_ref().map(|domain| format!(" (domain {domain:?})")).unwrap_or_default();
        tracing::info!(
            "JetStream{domain} serves the clients of all servers together with the other Leats that have it"
        );
    }
    if let Some(streaming) = options.streaming.as_ref().filter(|it| !settings.is_standby && it.clustering.is_none()) {
        let id = &streaming.cluster_id;
        tracing::info!("STREAM: {id:?} serves the clients of all servers from this one; channels are not replicated");
    }
}

/// Says what a server that has joined the cluster serves. `others` are those that were there.
pub(super) fn announce_member<'a>(own: &Info, joined: &Info, mut others: impl Iterator<Item = &'a Info>) {
    let name = &joined.server_name;
    if !joined.streaming_id.is_empty() && !joined.streaming.as_ref().is_some_and(|role| role.is_standby || role.is_node)
    {
        tracing::info!("NATS Streaming {:?} is served by {name:?}", joined.streaming_id);
    }
    if !stores(joined) {
        return;
    }
    if share_domain(own, joined) && obstacle(own, joined) == Some(NO_COMMON_VERSION) {
        return tracing::error!(
            "JetStream of this server and of {name:?} stay apart: {NO_COMMON_VERSION}; upgrade the older one"
        );
    }
    match joined.domain.as_str() {
        "" => tracing::info!("JetStream is served by {name:?}"),
        domain => tracing::info!("JetStream of domain {domain:?} is served by {name:?}"),
    }
    if let Some(other) = others.find(|other| both_answer(other, joined) && !replicate(other, joined))
        && !stores(own)
    {
        tracing::warn!(
            "Both {:?} and {name:?} answer requests to JetStream that name no domain: \
             clients of this server have to name one",
            other.server_name
        );
    }
}

/// Refuses a server whose services could not be told from those of this one, or of another member of its cluster.
pub(super) fn check(own: &Info, theirs: &Info) -> Result<(), Failure> {
    let both = format!("Servers {:?} and {:?} {BOTH_HAVE}", own.server_name, theirs.server_name);
    let obstacle = obstacle(own, theirs).or_else(|| obstacle_of_links(own, &theirs.jetstream_servers));
    let obstacle =
        obstacle.filter(|it| *it != NO_COMMON_VERSION && both_answer(own, theirs) && share_domain(own, theirs));
    let text = if let Some(obstacle) = obstacle {
        format!(
            "{both} JetStream, and {obstacle}; to keep them apart, switch it off on one, or give each its own domain with \
             jetstream {{ domain: ... }}"
        )
    } else if let Some(conflict) = streaming_conflict(own, theirs) {
        format!("{both} NATS Streaming {conflict}")
    } else {
        return Ok(());
    };
    Err(Failure::violation(text))
}

/// The cluster id, and the remedy, if two servers would answer for the same channel.
pub(super) fn streaming_conflict(own: &Info, theirs: &Info) -> Option<String> {
    let is_twin = !own.streaming_id.is_empty() && own.streaming_id == theirs.streaming_id;
    let twins =
        is_twin.then(|| format!("{:?}: switch it off on one, or give each its own cluster id", own.streaming_id));
    let Some((one, other)) = own.streaming.as_ref().zip(theirs.streaming.as_ref()) else { return twins };
    let id = &one.cluster_id;
    if *id != other.cluster_id || one.is_node && other.is_node {
        return None;
    }
    let [ours, others] = [one, other].map(|role| role.channels.iter().map(String::as_str));
    let channel = partition::first_overlap(ours, others)?;
    if one.ft_group.is_some() && one.ft_group == other.ft_group {
        let are_active = !one.is_standby && !other.is_standby;
        return are_active.then(|| format!("{id:?} and are active: the members of a group need one shared directory"));
    }
    twins.or_else(|| Some(format!("{id:?}: channel {channel:?} causes conflict with the channels of the other")))
}

/// Whether these two form one JetStream.
pub(super) fn replicate(one: &Info, other: &Info) -> bool {
    share_domain(one, other) && obstacle(one, other).is_none()
}

/// Whether two servers have the same domain, or have had it.
fn share_domain(one: &Info, other: &Info) -> bool {
    one.domain == other.domain || meta_group(one).is_some_and(|id| meta_group(other) == Some(id))
}

/// Why two servers with JetStream of one domain cannot replicate, if they cannot.
fn obstacle(one: &Info, other: &Info) -> Option<&'static str> {
    match one.replication.zip(other.replication) {
        None if one.jetstream || other.jetstream => Some("streams are not replicated between Leat and nats-server"),
        Some((one, other)) if !one.shares_version(other) => Some(NO_COMMON_VERSION),
        Some((one, other)) if usize::from(one.shards.max(other.shards)) <= SHARDS_MAX => {
            if !one.has_server_name || !other.has_server_name {
                Some("a jetstream cluster requires `server_name` to be set on each")
            } else if !one.has_cluster_name || !other.has_cluster_name {
                Some("a jetstream cluster requires `cluster.name` to be set on each")
            } else {
                None
            }
        }
        _ => Some("streams are not replicated between their versions of Leat"),
    }
}

/// Whether the servers with JetStream of two clusters form one system, or are going to.
fn are_one(here: &[Info], there: &[Info]) -> bool {
    !here.is_empty() && !there.is_empty() && obstacle_of_clusters(here, there).is_none()
}

/// Why this server does not replicate with those of another cluster, if it does not. Servers of another domain that
/// join later take no votes from a meta group.
pub(super) fn obstacle_of_links(own: &Info, there: &[Info]) -> Option<&'static str> {
    let obstacle = obstacle_of_clusters(&own.jetstream_servers, there)?;
    let [here, there] = [&own.jetstream_servers, there]
        .map(|servers| Vec::from_iter(servers.iter().filter(|server| share_domain(server, own)).cloned()));
    (!are_one(&here, &there) || !share_meta_group(&here, &there)).then_some(obstacle)
}

/// Why two clusters that have JetStream of the same domain do not serve it as one, if they do not.
pub(super) fn split(one: &[Info], other: &[Info]) -> Option<&'static str> {
    let have_twins = one.iter().any(|server| other.iter().any(|twin| share_domain(server, twin)));
    obstacle_of_clusters(one, other).filter(|_| have_twins)
}

/// Why the servers with JetStream of two clusters cannot form one system, if they cannot.
fn obstacle_of_clusters(here: &[Info], there: &[Info]) -> Option<&'static str> {
    let (first, all) = (here.first()?, here.iter().chain(there));
    let has_meta_group = |servers: &[Info]| servers.iter().any(|server| meta_group(server).is_some());
    // A gateway may end at any server of a cluster, which would answer a request that names no domain itself.
    if all.clone().any(|server| !share_domain(server, first)) {
        Some("a cluster with several domains shares none over gateways")
    } else if here.iter().any(|one| there.iter().any(|other| one.server_name == other.server_name)) {
        Some("their clusters have servers of the same name")
    } else if has_meta_group(here) && has_meta_group(there) && !share_meta_group(here, there) {
        Some("their clusters were founded apart, and never merge")
    } else {
        all.clone().find_map(|server| obstacle(first, server))
    }
}

pub(super) fn meta_group(server: &Info) -> Option<u32> {
    server.replication?.meta_group
}

fn share_meta_group(here: &[Info], there: &[Info]) -> bool {
    here.iter().filter_map(meta_group).any(|id| there.iter().any(|other| meta_group(other) == Some(id)))
}

/// What does not leave by a gateway: the subjects that are `served` in this cluster. Requests to JetStream do once both
/// clusters are in one meta group.
pub(super) fn kept_in_cluster(
    served: impl IntoIterator<Item = String>,
    here: &[Info],
    there: &[Info],
) -> Option<SubjectRules> {
    if are_one(here, there) && share_meta_group(here, there) {
        return denied(served.into_iter().filter(|subject| subject != JETSTREAM_API));
    }
    // Nothing tells two systems of one domain apart, so both would take these.
    let twins = here.iter().filter(|one| there.iter().any(|other| one.domain == other.domain));
    let of_domain = |domain: &str| (!domain.is_empty()).then(|| format!("$JS.{domain}.API.>"));
    let ambiguous = twins.flat_map(|it| JETSTREAM_REPLIES.map(str::to_owned).into_iter().chain(of_domain(&it.domain)));
    denied(BTreeSet::from_iter(served.into_iter().chain(ambiguous)))
}

/// Makes this server not ready if the handshake with the configured `peer` has failed, on either side, because of a
/// service that this server has too. Only who dials is affected: a stray server cannot take a healthy one out of service.
pub(super) fn note_conflict(node: &Node, peer: &str, failure: &Failure) {
    let (text, own_name) = (failure.text(), format!("{:?}", node.settings().info.server_name));
    if text.rsplit_once(BOTH_HAVE).is_some_and(|(servers, _)| servers.contains(&own_name)) {
        node.update(|overview| {
            if overview.conflicts.insert(peer.to_owned(), text.to_owned()).is_none() {
                tracing::warn!("Not ready while {peer} cannot be joined: {text}");
            }
        });
    }
}

/// `peer` has been joined, has gone, or is no longer configured.
pub(super) fn clear_conflict(node: &Node, peer: &str) {
    node.update(|overview| drop(overview.conflicts.remove(peer)));
}

/// Whether a server that cannot be dialled may still be serving, behind a partition. A conflict with it lasts.
pub(super) fn may_be_partitioned(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable)
}

/// What does not pass between two servers of different domains: each answers the requests of its own clients that name
/// none.
pub(super) fn kept_apart(own: &Info, theirs: &Info) -> Option<SubjectRules> {
    denied((stores(own) && stores(theirs) && !replicate(own, theirs)).then(|| JETSTREAM_API.to_owned()))
}

/// The subjects on which the services of this server take requests, where no other server's should.
pub(super) fn subjects(server: &Info) -> Vec<String> {
    server.has_streams.then(|| JETSTREAM_API.to_owned()).into_iter().chain(streaming_subjects(server)).collect()
}

/// Those of NATS Streaming alone.
pub(super) fn streaming_subjects(server: &Info) -> Vec<String> {
    let id = &server.streaming_id;
    let is_token = !id.is_empty() && id.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'));
    if is_token { vec![format!("_STAN.*.{id}"), format!("_STAN.*.{id}.>")] } else { Vec::new() }
}

/// Rules that deny these subjects, if there are any.
pub(super) fn denied(subjects: impl IntoIterator<Item = String>) -> Option<SubjectRules> {
    let deny: Vec<_> = subjects.into_iter().map(|subject| SubjectRule { subject, queue: None }).collect();
    (!deny.is_empty()).then_some(SubjectRules { allow: None, deny })
}

/// nats-servers agree among themselves on who answers.
fn both_answer(one: &Info, other: &Info) -> bool {
    stores(one) && stores(other) && (one.has_streams || other.has_streams)
}

pub(super) fn stores(server: &Info) -> bool {
    server.jetstream || server.has_streams
}
