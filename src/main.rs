//! The broker's executable.

use std::process::ExitCode;

fn main() -> ExitCode {
    leat::cli::launch::main(std::env::args_os().skip(1))
}
