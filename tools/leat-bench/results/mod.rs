//! Figures of a run, made of counts, and shown as tables or JSON.

pub(crate) mod figures;
pub(crate) mod progress;
pub(crate) mod report;
pub(crate) mod stats;
pub(crate) mod table;
