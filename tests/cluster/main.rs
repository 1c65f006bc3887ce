//! Servers that form a cluster: those of this program, and those of the reference among them.

#[path = "../support/c_programs.rs"]
mod c_programs;
mod callouts;
mod certificate_policies;
mod copies;
mod failures;
mod ft_groups;
mod gateways;
mod jetstream;
mod leafnodes;
mod load;
mod logins;
mod long_lines;
mod migrate;
mod moving;
mod network;
#[path = "../support/node_scripts.rs"]
mod node_scripts;
mod nodes;
mod ocsp;
#[path = "../support/python_scripts.rs"]
mod python_scripts;
mod readiness;
mod replication;
mod resolvers;
mod rolling;
mod routes;
mod scripted;
#[path = "../support/scripts.rs"]
mod scripts;
mod semantics;
mod silent_sockets;
mod sites;
mod streaming;
mod streaming_nodes;
#[path = "../support/mod.rs"]
mod support;
mod system;
mod traces;
mod verify;
#[allow(dead_code, reason = "the tests of a single server use the rest")]
#[path = "../streaming/wire.rs"]
mod wire;

use scripts::installs;
