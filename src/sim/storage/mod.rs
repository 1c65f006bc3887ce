//! The storage engines on a simulated disk, clock and scheduler, all decided by one seed.
//!
//! `disk` is the disk. `log` drives the log alone: appends, commits, failures, checkpoints, crashes and openings,
//! against a list of what was appended and proven. `store` drives streams and consumers on top of it (`world`,
//! `consumers`), against the naive model that the unit tests of a stream use too (`stream`), and `crash` compares them;
//! `busy` does much on one stream, `crowds` has many consumers on one, and `damage` works with faults of which nobody is
//! told. Every opening is done twice, and must find the same. After a crash all segments are cleaned, and another crash
//! follows. Some lives end with an election instead, which drops what is not committed from the running streams and holds
//! the rest against a second copy. `losses` has single cases of torn batches, shortened files and lost configurations,
//! `sorting` of cleaning for order and compression, `space` of full disks, `snapshots` of streams that change while
//! their snapshot is taken, `indexes` of the indexes of segments, and `tails` of last commits that are torn or damaged.
//!
//! What they check after each crash:
//!
//! - every record whose flush was proven is there, in order and unchanged, and nothing that was removed for good is;
//! - a stream is in a state that it was in: all its messages, all its numbers;
//! - an acknowledgement whose record was flushed is final, and everything else comes again;
//! - after silent damage: it is told, nothing else is served in place of what is lost, and the store goes on.
//!
//! A seed decides everything (see [`super::seeds`]). `tools/sim-long.py` runs many, and prints for each that fails how
//! to run it again.

mod busy;
mod consumers;
mod crash;
mod crowds;
mod damage;
pub(super) mod disk;
mod groups;
mod indexes;
mod log;
mod losses;
mod retention;
mod snapshots;
mod sorting;
mod space;
mod store;
mod stream;
mod tails;
mod world;
