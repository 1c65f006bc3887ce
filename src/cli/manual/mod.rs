//! The manual for operators: the pages that `leat manual` prints.
//!
//! Each page is a file of this folder. It links to other pages by name, so that the links work in the repository and
//! here.

use std::fmt::Write as _;

/// Declares the pages, and makes each a module of the documentation.
macro_rules! pages {
    ($($(#[doc = $topic:literal])+ $name:ident)*) => {
        $(
            // The first definition of a link counts: here that is the module, in the repository the file.
            #[doc = "[cluster]: crate::cli::manual::cluster\n[compatibility]: crate::cli::manual::compatibility\n[configuration]: crate::cli::manual::configuration\n\
                     [gateways]: crate::cli::manual::gateways\n[jetstream]: crate::cli::manual::jetstream\n[moving]: crate::cli::manual::moving\n\
                     [logins]: crate::cli::manual::logins\n[migrate]: crate::cli::manual::migrate\n[monitoring]: crate::cli::manual::monitoring\n\
                     [tracing]: crate::cli::manual::tracing\n[tuning]: crate::cli::manual::tuning\n\
                     [operating]: crate::cli::manual::operating\n[rolling]: crate::cli::manual::rolling\n[system]: crate::cli::manual::system\n\
                     [leafnodes]: crate::cli::manual::leafnodes\n[store]: crate::cli::manual::store\n[streaming]: crate::cli::manual::streaming\n\
                     [recovery]: crate::cli::manual::recovery\n[scaling]: crate::cli::manual::scaling\n[tenants]: crate::cli::manual::tenants\n\
                     [replication]: crate::cli::manual::replication\n[verify]: crate::cli::manual::verify\n[tls]: crate::cli::manual::tls\n"]
            #[doc = include_str!(concat!(stringify!($name), ".md"))]
            pub(crate) mod $name {}
        )*

        const PAGES: &[Page] = &[$(Page {
            name: stringify!($name),
            topic: concat!($($topic),+),
            text: include_str!(concat!(stringify!($name), ".md")),
        }),*];
    };
}

struct Page {
    name: &'static str,
    topic: &'static str,
    text: &'static str,
}

pages! {
    /// what is served, and differences from nats-server and nats-streaming-server
    compatibility
    /// the configuration file, reload, addresses
    configuration
    /// operators, resolvers of accounts, auth callout
    logins
    /// certificates that are accepted, users by certificate, revocation by OCSP
    tls
    /// requirements, cores, signals, limits
    operating
    /// the live page, metrics for Prometheus, health probes, JSON documents
    monitoring
    /// which core or disk is the limit, and what each flag does
    tuning
    /// streams, consumers, key-value and object stores: guarantees, settings
    jetstream
    /// NATS Streaming: what survives a crash, settings, clustering
    streaming
    /// coming from nats-server or nats-streaming-server, and going back
    moving
    /// moving the streams of a running nats-server or cluster into a running Leat
    migrate
    /// several servers that serve the same clients
    cluster
    /// streams on several servers: the promise, setting up, failures
    replication
    /// more or fewer replicas, moving streams, adding and removing servers
    scaling
    /// what to do when a disk, a server or a majority is lost
    recovery
    /// how accounts share time and memory; rate limits
    tenants
    /// from a cluster of nats-servers to Leat and back, without a stop
    rolling
    /// several clusters, connected to a super-cluster
    gateways
    /// servers that join an account of another one
    leafnodes
    /// events and requests of the system account
    system
    /// following a message through servers and accounts; the latency of services
    tracing
    /// looking into a stopped store
    store
    /// checking that a JetStream server keeps its promises
    verify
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
        let mut list = "Usage: leat manual <page>\n\nPages:\n".to_owned();
        for page in PAGES {
            // Writing to a String cannot fail.
            let _ = writeln!(list, "    {:15}{}", page.name, page.topic.trim());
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
