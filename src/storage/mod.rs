//! Stored messages, as state machines: they decide what is written and delivered, and do no I/O.
//!
//! | Module | Is about |
//! |---|---|
//! | [`rules`] | the safety rules of replication, which the simulator breaks one at a time |
//! | [`log`] | the segmented log: format, group commit, faults, checkpoints, cleaning, recovery |
//! | [`stream`] | what a stream admits and keeps: limits, subjects, index, removals |
//! | [`consumer`] | who gets which message when: cursors, credit, acknowledgements, redelivery |
//! | [`store`] | a log with its streams and consumers: all that a protocol sees of storage |
//! | [`replication`] | Raft groups, which keep the replicas of a stream on several servers alike |
//! | [`shared`] | what JetStream and NATS Streaming share: the logs of a shard, and which of them has a stream |
//!
//! Their requests for files are carried out by [`crate::io::disk`], or by the simulator.

pub(crate) mod branches;
pub mod consumer;
pub mod log;
pub(crate) mod replication;
pub(crate) mod rules;
pub(crate) mod shared;
pub mod store;
pub mod stream;
