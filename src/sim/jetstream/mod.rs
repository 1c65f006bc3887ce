//! JetStream on several shards, with simulated disks and clock, as its clients see it.
//!
//! `run` is a client that makes streams and consumers, publishes, asks for messages and acknowledges them, purges and
//! deletes, whatever the seed says, and does not wait for answers. `model` is what it knows of a stream: what is there
//! for certain, what may be there, and what cannot be. `audit` looks at everything that the server holds and compares.
//! `crashes` has the scenarios, and `promises` what an answer promises in a few cases that chance seldom meets.
//!
//! What must hold whenever the server is looked at, and above all after each crash:
//!
//! - a message that was acknowledged is there under its number, whole, unless something has removed it;
//! - no number comes back with another message, and no message is there twice, however often it was published with its
//!   id;
//! - what was purged, deleted or replaced for certain is gone, and streams and consumers are those that were made;
//! - an acknowledgement that was confirmed is final, and every other message comes again;
//! - numbers of messages, also of those that a consumer has not had yet, are exact.

mod audit;
mod cold_reads;
mod crashes;
mod model;
mod promises;
mod run;
mod world;
