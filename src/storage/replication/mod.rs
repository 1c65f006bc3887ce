//! Raft groups, which keep the replicas of a stream on several servers alike.
//!
//! Each replicated stream is one group, and each log has one [`Groups`] for the replicas in its store. The leader's store
//! decides and proposes entries; the group gets them flushed on a majority, and then lets every store apply them. Like
//! the store it does no I/O: frames come in by [`Groups::receive`] and leave through a [`Transport`], time comes with
//! each call, and all chance from one seeded generator, so a simulation repeats exactly.
//!
//! ```text
//!       JetStream            Event ^   | create, step_down, set_goal, status
//!           |                      |   v
//!   +-------v-------+  Proposal  +-------------------------------+  frames
//!   | Store         +------------> Groups: timers, cache, links  <----------> other servers
//!   |               <------------+   Group: one for each replica |
//!   +---------------+  append,   |     Node: the raft crate      |
//!                      commit    +-------------------------------+
//! ```
//!
//! | Topic | Described in |
//! |---|---|
//! | the order within a turn; which groups are visited | [`groups`] |
//! | what waits for a flush | [`group`] |
//! | what the crate does, and is kept from | [`raft`] |
//! | changes of members | `group/members.rs` |
//! | losing a leader, campaigns | `group/election.rs` |
//! | heartbeats, reads, sleep | `group/leading.rs` |
//! | stepping down | `group/handover.rs` |
//! | replicas that may have forgotten something | `group/doubt.rs` |
//! | replicas with another history | `group/history.rs`, [`lineage`] |
//! | wrong clocks | [`calendar`] |
//! | full disks | `group/space.rs` |
//! | transfers | `group/sending.rs`, `group/receiving.rs` |
//! | damaged messages, and entries | `group/repair.rs`, `group/stranded.rs` |
//! | liveness of servers, queues, large entries | [`links`] |
//! | formats | [`frame`], [`message`], [`state`] |
//!
//! **Cost.** A turn visits only groups that have had a message, a proposal, a flush or a timer. A group without work
//! sleeps and has no timer. Under load an entry costs one append to each follower, and at most one response.
//!
//! **Memory.** Entries stay in memory until they are applied and all followers have them, since applied entries are not
//! read back from disk. Beyond [`Limits::cache_bytes`] for the log they are dropped, and the follower gets a transfer.
//!
//! **Trust.** Peers have logged in, and are believed where they follow the protocol's form. No frame, whatever it holds,
//! makes this server panic or take unbounded memory.

mod backlog;
pub(crate) mod calendar;
mod entries;
mod frame;
mod group;
mod groups;
mod lineage;
mod links;
mod message;
mod raft;
mod state;
mod surface;
#[cfg(test)]
mod tests;
mod timing;

pub(crate) use frame::{FRAME_KINDS, split};
pub(crate) use groups::{Groups, Limits};
pub(crate) use lineage::History;
pub(crate) use state::Members;
pub(crate) use surface::{
    Birth, Elections, Event, GroupId, MemberStatus, Role, Seat, Status, StepDownError, Transport,
};
