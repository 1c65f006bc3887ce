//! What the streaming service promises its clients, seen with requests made by hand, and in `node` and `c` with the
//! clients for these languages.
//!
//! What needs several servers is tested in `cluster`.

mod bridge;
mod c;
mod import;
mod install;
mod log_lines;
mod monitoring;
mod node;
mod released;
pub(crate) mod requests;
mod restart;
mod sandboxes;
pub(crate) mod stan;
pub(crate) mod wire;
