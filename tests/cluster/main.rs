//! Servers that form a cluster: those of this program, and those of the reference among them.

mod gateways;
#[path = "../support/installs.rs"]
mod installs;
mod load;
mod nodes;
mod routes;
mod sites;
#[path = "../support/mod.rs"]
mod support;
