//! What JetStream and NATS Streaming share: the logs of a shard ([`SharedLog`]), the rule that says in which log a
//! stream or channel is at home ([`Places`]), the replica of the [`meta`] group, and what each must know of the
//! other's use of a channel.

mod aside;
mod channels;
mod deletions;
mod description;
mod loads;
mod local;
mod log;
pub(crate) mod meta;
mod pins;
mod places;
mod quiet;
mod twins;

pub(crate) use aside::{delete_set_aside, describe_superseded};
pub(crate) use channels::{ChannelChange, is_jetstream_consumer};
pub(crate) use deletions::Deletion;
pub(crate) use description::{
    AssignmentVerdict, ClusterView, Description, Identity, Item, Tie, TieKind, label, name_hash,
};
pub(crate) use local::LocalValue;
pub(crate) use log::SharedLog;
pub(crate) use meta::{MetaReplica, MetaWriter};
pub(crate) use places::{PlaceKey, Places};
pub(crate) use quiet::Quiet;
pub(crate) use twins::{
    LocalStream, set_twins_aside, skip_twins_across_logs, skip_twins_of_replicas, split_twins_within_logs,
};
