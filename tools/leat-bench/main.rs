//! `leat-bench`: a load generator for NATS servers. Arguments and exit code; everything else is in the modules.

mod aged;
mod args;
mod cluster;
mod compare;
mod connection;
mod embedded;
mod everyday;
mod failure;
mod fleet;
mod js;
pub(crate) mod load;
mod modes;
mod mqtt;
mod pinger;
mod process;
mod procfs;
mod program;
mod queues;
mod report;
mod restart;
pub(crate) mod results;
mod schedule;
mod stan;
mod sys;
mod tls;
mod units;
mod verify;

use std::process::ExitCode;

use clap::Parser;

/// First argument with which this program is the broker of an `--embedded` run.
const BROKER: &str = "embedded-broker";

fn main() -> ExitCode {
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next().is_some_and(|first| first == BROKER) {
        return leat::cli::launch::main(arguments);
    }
    match program::run(&args::Cli::parse()) {
        Ok(program::Verdict::Sound) => ExitCode::SUCCESS,
        Ok(program::Verdict::Faulty) => ExitCode::FAILURE,
        Err(failure) => {
            eprintln!("leat-bench: {failure}");
            ExitCode::FAILURE
        }
    }
}
