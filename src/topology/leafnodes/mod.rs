//! Leafnodes: connections that join one account of this server to one account of another.
//!
//! ```text
//!  dialling side (`remote`)                       accepting side (`hub`)
//!                                        <------  INFO with a nonce; TLS comes behind it, or first
//!  INFO with a mode of compression       ------>  \ only if both compress,
//!                                        <------  / the first INFO again, compressed like all that follows
//!  CONNECT                               ------>
//!                                        <------  INFO with the account and its permissions
//! ```
//!
//! The accepting side has the role of the hub unless CONNECT says otherwise. Each connection has a task for as long as
//! it lasts. It holds one of the account's `seats`, and keeps the shard's link settings up to date (`peer`).

mod dialler;
mod hub;
mod peer;
mod remote;
mod seats;

use std::rc::Rc;

use serde::{Deserialize, Serialize};
use tokio::task::spawn_local;

pub(super) use self::hub::Entrances;
use self::seats::Seats;
use super::extension::Extension;
use super::greeting::Kind;
use super::node::Node;

const KIND: Kind = Kind { id: "lid", title: "Leafnode", name: "leafnode" };
/// Errors that the other side knows by their words.
const LOOP: &str = "Loop detected";
const SAME_CLUSTER: &str = "remote leafnode has same cluster name";
const TOO_OLD: &str = "connection rejected since minimum version required is";

/// What the tasks of all leafnode connections share.
#[derive(Clone)]
struct Leafnodes {
    node: Rc<Node>,
    seats: Seats,
    extension: Rc<Extension>,
}

/// The document of a leafnode's CONNECT. It holds secrets, so it has no `Debug`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Connect {
    version: String,
    protocol: i32,
    user: Option<String>,
    pass: Option<String>,
    auth_token: Option<String>,
    nkey: Option<String>,
    jwt: Option<String>,
    sig: Option<String>,
    /// Only a proxy on the way adds it.
    #[serde(skip_serializing)]
    proxy_sig: Option<String>,
    server_id: String,
    name: String,
    cluster: String,
    domain: String,
    is_hub: bool,
    headers: bool,
    /// Subjects that it does not want to be sent.
    deny_pub: Vec<String>,
    /// It does not want to be told what other leafnodes want.
    isolate: bool,
    compress_mode: String,
    /// The account on the dialling side.
    remote_account: String,
    /// It wants the [terms](super::extension::Terms) of the hub. Only Leat says so.
    may_extend: bool,
    /// It knows [`request_ids`](crate::shard::routing::request_ids). Only Leat says so.
    takes_request_ids: bool,
    /// Only gateways name one.
    gateway: String,
    /// Only clients name one.
    lang: String,
}

/// Accepts leafnodes if there are entrances for them, and dials the remotes of each configuration.
pub(super) fn spawn(node: &Rc<Node>, extension: Rc<Extension>, entrances: Option<Entrances>) {
    let leafnodes = Leafnodes { node: node.clone(), seats: Seats::default(), extension };
    if let Some(entrances) = entrances {
        hub::spawn(leafnodes.clone(), entrances);
    }
    spawn_local(remote::keep_all(leafnodes));
}

/// The cluster that the other side is told. A leafnode that is in none counts as one of its own.
pub(super) fn own_cluster(node: &Node) -> String {
    let options = &node.settings().options;
    let alone = options.server_name.as_deref().filter(|_| !options.leafnodes.remotes.is_empty());
    node.overview().cluster_name.as_deref().or(options.cluster_name()).or(alone).unwrap_or_default().to_owned()
}
