//! Who may connect, what they may do, and what accounts map and share.

mod activations;
mod mappings;
mod operators;
mod overridden;
mod permissions;
mod rates;
mod sharing;
mod storage;
mod store_files;
mod users;
