//! The files in which nats-server keeps a stream. An import reads them from its directory, and a restore finds them in
//! the backups of versions before 2.15.

pub(super) mod backup;
pub(crate) mod consumer;
pub(crate) mod index;
pub(crate) mod records;
pub(crate) mod sources;
mod tar;
