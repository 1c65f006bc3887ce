//! From a publish to everybody who wants it, on this shard and through the links on others.

pub(crate) mod account;
pub(crate) mod crossing;
pub(crate) mod deliver;
pub(crate) mod inquiries;
pub(crate) mod receive;
pub(crate) mod tally;
pub(crate) mod traced;
