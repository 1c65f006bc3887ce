//! What joins accounts.

pub(crate) mod crossings;
pub(crate) mod load;
pub(crate) mod map;
pub(crate) mod mapping;
pub(crate) mod trust;
pub(crate) mod wanted;
