//! What client libraries rely on, with the libraries themselves.

mod access;
mod async_client;
#[path = "../support/c_programs.rs"]
mod c_programs;
mod cases;
mod jetstream;
mod jetstream_copies;
mod jetstream_features;
mod jetstream_requests;
mod jetstream_snapshots;
mod node;
#[path = "../support/node_scripts.rs"]
mod node_scripts;
mod python;
#[path = "../support/python_scripts.rs"]
mod python_scripts;
mod rust;
mod rust_limits;
#[path = "../support/scripts.rs"]
mod scripts;
#[path = "../support/mod.rs"]
mod support;
