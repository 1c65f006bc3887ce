//! What joins the shards: rings, and the batches that travel on them.
//!
//! Between each two shards there are four rings ([`crate::shard::links::siblings::mesh`]): interest and messages, in
//! both directions. Interest is published first, so that a message never overtakes the subscription that caused it. An
//! item of a ring is a *batch*: many messages side by side in one buffer, which goes back to its sender when it has
//! been handled; bodies above a few KiB are handed over by reference instead. Slots and bytes are bounded (`--ring_slots`,
//! `--ring_bytes`).
//!
//! What does not fit goes to a *spill list* of that sibling, and every connection that has contributed to it is *held*:
//! not read, and not written to, until the list is empty. Not read, because this bounds the list: it can only grow by
//! what was read already. Not written to, because its PONG would otherwise claim more than is true. A shard always
//! drains its ring input, also while it waits for room itself; so some shard can always go on, and lists become empty.
//!
//! A shard that sleeps has said so through its [`crate::base::ring::Sleeper`]. A producer that finds it asleep after
//! publishing rings its doorbell, an eventfd ([`crate::io::poller::doorbell::Doorbell`]); nobody rings a shard that is
//! awake. Nor does interest wake a shard, unless that has other servers to tell, or a service that may watch the subject.

pub(crate) mod batch;
pub(crate) mod masks;
pub mod siblings;
