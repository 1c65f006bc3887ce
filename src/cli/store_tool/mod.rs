//! `leat store`: looking at a stopped store without changing it, and filling one with the streams of nats-server.
//!
//! What is found is decided in [`inspect`], [`verify`] and [`dump`], each of which returns values or writes to whatever
//! it is given; [`run()`] prints, and turns the outcome into an exit code. Files are only ever opened for reading
//! ([`directory`]); what [`import`] brings in is written by a server. The engines themselves say what is in them ([`reading`]), so that this is what a server would say.

pub(crate) mod describe;
pub mod directory;
pub(crate) mod dump;
mod import;
pub(crate) mod inspect;
mod print;
pub(crate) mod reading;
mod run;
pub mod verify;

pub(super) use directory::key_of_environment;
pub(crate) use import::{ChannelLog, OfflineStore, plan_import};
pub(crate) use run::run;
