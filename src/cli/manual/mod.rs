//! The manual for operators: the pages that `leat manual` prints.
//!
//! Each page is a file of this folder. It links to other pages by name, so that the links work in the repository and
//! here.

use std::fmt::Write as _;

/// Declares the pages by section, and makes each a module of the documentation.
macro_rules! pages {
    ($($section:literal { $($(#[doc = $topic:literal])+ $name:ident)* })*) => {
        $($(
            // The first definition of a link counts: here that is the module, in the repository the file.
            #[doc = "[backup]: crate::cli::manual::backup\n\
                     [cluster]: crate::cli::manual::cluster\n[compatibility]: crate::cli::manual::compatibility\n\
                     [configuration]: crate::cli::manual::configuration\n[failover]: crate::cli::manual::failover\n\
                     [gateways]: crate::cli::manual::gateways\n[jetstream]: crate::cli::manual::jetstream\n\
                     [leafnodes]: crate::cli::manual::leafnodes\n[logins]: crate::cli::manual::logins\n\
                     [migrate]: crate::cli::manual::migrate\n[mirrors]: crate::cli::manual::mirrors\n\
                     [monitoring]: crate::cli::manual::monitoring\n[moving]: crate::cli::manual::moving\n\
                     [mqtt]: crate::cli::manual::mqtt\n[queues]: crate::cli::manual::queues\n\
                     [operating]: crate::cli::manual::operating\n[recovery]: crate::cli::manual::recovery\n\
                     [replication]: crate::cli::manual::replication\n[rolling]: crate::cli::manual::rolling\n\
                     [scaling]: crate::cli::manual::scaling\n[securing]: crate::cli::manual::securing\n\
                     [sizing]: crate::cli::manual::sizing\n[start]: crate::cli::manual::start\n\
                     [store]: crate::cli::manual::store\n[streaming]: crate::cli::manual::streaming\n\
                     [streams]: crate::cli::manual::streams\n[system]: crate::cli::manual::system\n\
                     [tenants]: crate::cli::manual::tenants\n[tiering]: crate::cli::manual::tiering\n\
                     [tls]: crate::cli::manual::tls\n\
                     [tracing]: crate::cli::manual::tracing\n[troubleshooting]: crate::cli::manual::troubleshooting\n\
                     [tuning]: crate::cli::manual::tuning\n[upgrading]: crate::cli::manual::upgrading\n\
                     [verify]: crate::cli::manual::verify\n"]
            #[doc = include_str!(concat!(stringify!($name), ".md"))]
            pub(crate) mod $name {}
        )*)*

        const PAGES: &[Page] = &[$($(Page {
            section: $section,
            name: stringify!($name),
            topic: concat!($($topic),+),
            text: include_str!(concat!(stringify!($name), ".md")),
        },)*)*];
    };
}

struct Page {
    section: &'static str,
    name: &'static str,
    topic: &'static str,
    text: &'static str,
}

pages! {
    "Start" {
        /// a first stream, consumer and key-value bucket
        start
        /// guarantees and settings of streams and consumers
        jetstream
        /// several servers that serve the same clients
        cluster
        /// streams on several servers: setup, guarantees, what can lose messages
        replication
    }
    "Tasks" {
        /// TLS, accounts and encryption at rest, for one server or three
        securing
        /// servers, cores, memory and disks; checking a host
        sizing
        /// the live page, metrics for Prometheus, health probes, JSON documents
        monitoring
        /// what to do about a log line or a stuck consumer
        troubleshooting
        /// which core or disk is the limit, and what each flag does
        tuning
        /// more or fewer replicas, moving streams, adding and removing servers
        scaling
        /// installing a new version of Leat, and downgrading
        upgrading
        /// continuous backup to a directory or S3, and restoring from it
        backup
        /// streams that are larger than the disks: old messages in a directory or S3
        tiering
        /// what to do when a disk, a server or a majority is lost
        recovery
        /// coming from a stopped nats-server or nats-streaming-server, and going back
        moving
        /// moving the streams of a running nats-server or cluster into a running Leat
        migrate
        /// replacing the nats-servers of a cluster without a stop (core NATS only)
        rolling
        /// checking that a JetStream server keeps its guarantees
        verify
    }
    "Reference" {
        /// what is served, and differences from nats-server and nats-streaming-server
        compatibility
        /// the configuration file, reload, addresses
        configuration
        /// signals, logs, requirements, cores, memory, limits
        operating
        /// operators, account resolvers, auth callout
        logins
        /// accepted certificates, users by certificate, revocation by OCSP
        tls
        /// how accounts share time and memory; rate limits
        tenants
        /// streams and consumers in detail: consistency, limits, full disks, damage
        streams
        /// work queues: order per key, dead letters, policies
        queues
        /// mirrors and sources
        mirrors
        /// replication in detail: failures, leader changes, repair
        failover
        /// super-clusters, and one JetStream over them
        gateways
        /// servers that join an account of a hub
        leafnodes
        /// events and requests of the system account
        system
        /// following a message through servers and accounts; service latency
        tracing
        /// NATS Streaming: what survives a crash, settings, clustering
        streaming
        /// MQTT: sessions, topics as subjects, settings, limits
        mqtt
        /// inspecting a stopped store; disks, space, formats
        store
    }
}

/// The names of the pages.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    PAGES.iter().map(|page| page.name)
}

/// The text of a page, or the list of pages.
///
/// # Errors
/// When there is no such page; the text names those that there are.
pub(crate) fn page(name: Option<&str>) -> Result<String, String> {
    let Some(name) = name else {
        let mut list = "Usage: leat manual <page>\n".to_owned();
        for pages in PAGES.chunk_by(|a, b| a.section == b.section) {
            // Writing to a String cannot fail.
            let _ = writeln!(list, "\n{}:", pages[0].section);
            for page in pages {
                let _ = writeln!(list, "    {:17}{}", page.name, page.topic.trim());
            }
        }
        return Ok(list);
    };
    let found = PAGES.iter().find(|page| page.name == name);
    found.map(|page| page.text.to_owned()).ok_or_else(|| {
        let names: Vec<&str> = names().collect();
        format!("the manual has no page \"{}\": choose from {}", name.escape_debug(), names.join(", "))
    })
}

#[cfg(test)]
mod tests;
