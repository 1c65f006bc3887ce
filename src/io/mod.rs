//! A shard's sockets and files, and the loop that takes its turns and waits for them.
//!
//! [`driver`] runs a shard's turns, and waits on a [`poller`] between them. [`net`] has the connections; the files are
//! in [`disk`].
//!
//! The driver runs the turns ([`crate::io::driver::run`]). It passes orders of the control thread on, accepts, takes a
//! turn, and asks the shard's poller which connections have become ready, which costs a system call only if some have.
//! When a turn says [`crate::shard::Next::Sleep`] the driver spins for a moment if it is told to (`--spin_us`),
//! announces that it sleeps, looks once more ([`crate::shard::Shard::recheck`]) and waits until a socket, the doorbell
//! or the next deadline wakes it.

pub mod disk;
pub mod driver;
pub(crate) mod net;
pub(crate) mod poller;
