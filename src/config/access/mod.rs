//! Accounts and their users: who may connect, and what they may do.

pub(crate) mod accounts;
pub(crate) mod authorization;
pub(crate) mod claims;
mod cycles;
pub(crate) mod exporters;
pub(crate) mod exports;
pub(crate) mod mappings;
pub(crate) mod operators;
pub(super) mod overridden;
pub(crate) mod permissions;
pub(crate) mod resolver;
