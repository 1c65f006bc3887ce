//! What those who run a server work with: its configuration and how it is read again, signals, files, log lines,
//! monitoring, and the load generator.

mod command_line;
mod config_differential;
mod config_file;
mod containers;
mod contract;
mod host_check;
mod jetstream_monitoring;
mod json_log;
mod live_page;
mod load_generator;
mod load_report;
pub(crate) mod metrics;
mod missing_files;
mod monitoring;
mod package;
mod prometheus;
mod reload;
mod reload_access;
mod reload_jetstream;
mod syslog;
