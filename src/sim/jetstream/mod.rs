//! JetStream on several shards, with simulated disks and clock, as its clients see it.
//!
//! `run` is a client that makes streams and consumers, publishes, asks for messages and acknowledges them, purges and
//! deletes, whatever the seed says, and does not wait for answers. `records` has its publishes and its reads, which
//! race with them, and writes the history of each stream. [`crate::verify`] checks that at its strict level, as it does
//! for real connections. `model` is what the client knows of streams and consumers. `audit` reads everything that the
//! server holds into the histories, and compares what those do not cover.
//! `crashes` has the scenarios, and `promises` what an answer promises in a few cases that chance seldom meets.
//!
//! What must hold whenever the server is looked at, and above all after each crash:
//!
//! - a message that was acknowledged is there under its number, whole, unless something has removed it;
//! - no number comes back with another message, and no message is there twice, however often it was published with its
//!   id;
//! - what was purged, deleted or replaced for certain is gone, and streams and consumers are those that were made;
//! - a get finds a key while it is overwritten, and a compare-and-set succeeds exactly on the revision that it names;
//! - an acknowledgement that was confirmed is final, and every other message comes again;
//! - numbers of messages, also of those that a consumer has not had yet, are exact.

mod audit;
mod cold_reads;
mod crashes;
mod importing;
mod model;
mod notes;
mod outrun;
mod promises;
mod records;
mod run;
mod scans;
mod waiting_gets;
mod world;
