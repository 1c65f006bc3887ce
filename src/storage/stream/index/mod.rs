//! Where messages lie, and which subjects they have.

pub(crate) mod expiry;
pub(crate) mod head;
pub(crate) mod order;
pub(crate) mod places;
pub(crate) mod seqs;
pub(crate) mod space;
pub(crate) mod subjects;
pub(crate) mod texts;
