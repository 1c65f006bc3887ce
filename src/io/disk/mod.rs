//! The files of a store.
//!
//! `files` carries out what a log asks for, through the shard's [`crate::io::poller`].
//! [`store_directory`] knows whose the directory of a store is and what is in it, [`log_directory`] the files of one
//! log, `layout` their names, `identity` the files that say which store it is; [`encryption`] stands between segments
//! and disk. `regular_file` opens regular files and nothing else, and [`in_place`] knows where an overwrite needs no
//! space. `zeros` fills files. [`engine`] drives the engines of a log without a shard. `lease` tells which of several servers uses a store.

pub mod encryption;
pub mod engine;
pub(crate) mod files;
pub(crate) mod identity;
pub(crate) mod in_place;
pub(crate) mod layout;
pub(crate) mod lease;
pub mod log_directory;
pub(crate) mod regular_file;
pub mod store_directory;
mod zeros;
