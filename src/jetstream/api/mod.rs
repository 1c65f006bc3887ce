//! What requests and answers look like: subjects, JSON, errors.

pub(crate) mod answers;
pub(crate) mod archive;
pub(crate) mod config;
mod cron;
pub(crate) mod document;
pub(crate) mod errors;
pub(crate) mod filestore;
pub(crate) mod headers;
pub(crate) mod limits;
pub(crate) mod requests;
pub(crate) mod schedules;
pub(crate) mod subjects;
pub(crate) mod time;
