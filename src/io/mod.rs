//! The loop of a shard: it takes turns, waits for sockets and files, and is woken by other threads.
//!
//! [`driver`] runs a shard's turns. `poller` tells which descriptors are ready and which requests on files have ended:
//! with an io_uring of the shard's own (`uring`), or with `epoll` where there is none. [`doorbell`] is how another
//! thread wakes a shard. [`net`] has the connections; the files are in [`crate::disk`].
//!
//! The driver runs the turns ([`crate::io::driver::run`]). It passes orders of the control thread on, accepts, takes a
//! turn, and asks the shard's poller which connections have become ready, which costs a system call only if some have.
//! When a turn says [`crate::shard::Next::Sleep`] the driver spins for a moment if it is told to (`--spin_us`),
//! announces that it sleeps, looks once more ([`crate::shard::Shard::recheck`]) and waits until a socket, the doorbell
//! or the next deadline wakes it.
//!
//! The poller is an io_uring of the shard's own in which every socket is polled once and for all (`io/uring.rs`);
//! `perf/core.md` says what that saves beside the reactor of glommio, which runs the shards' threads.
//!
//! Containers forbid io_uring by default. There, and where `--io epoll` asks for it, the poller is an epoll
//! (`io/epoll.rs`) with the same events, files are read and written by threads beside the shard, and the shards'
//! threads are plain ones. Nothing above `io/poller.rs` knows which of the two it is.

pub(crate) mod doorbell;
pub mod driver;
mod epoll;
pub(crate) mod net;
pub(crate) mod patience;
pub(crate) mod poller;
mod uring;
