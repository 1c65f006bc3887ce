//! What the streaming service promises its clients, seen with requests made by hand, and in `node` and `c` with the
//! clients for these languages.
//!
//! What needs several servers is tested in `cluster`.

mod bridge;
mod c;
#[path = "../support/c_programs.rs"]
mod c_programs;
#[path = "../support/disk.rs"]
mod disk;
mod import;
mod install;
mod log_lines;
mod monitoring;
mod node;
#[path = "../support/node_scripts.rs"]
mod node_scripts;
mod released;
pub(crate) mod requests;
mod restart;
mod sandboxes;
#[path = "../support/scripts.rs"]
mod scripts;
mod stan;
#[path = "../support/mod.rs"]
mod support;
mod wire;
