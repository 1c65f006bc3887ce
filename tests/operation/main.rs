//! What those who run a server work with: its configuration and how it is read again, signals, files, log lines,
//! monitoring, and the load generator.

mod command_line;
mod config_differential;
mod config_file;
mod contract;
mod jetstream_monitoring;
mod load_generator;
mod load_report;
mod monitoring;
mod reload;
mod reload_access;
#[path = "../support/mod.rs"]
mod support;
