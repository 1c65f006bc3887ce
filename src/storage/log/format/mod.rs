//! What a log writes, byte by byte: segments, batches, runs and records.

pub(crate) mod batch;
pub(crate) mod builder;
pub(crate) mod codec;
pub(crate) mod field;
pub(crate) mod flaw;
pub(crate) mod fragment;
pub(crate) mod note;
pub(crate) mod record;
pub(crate) mod run;
pub(crate) mod segment;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod varint;
