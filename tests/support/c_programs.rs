//! Programs with the client for C, which are made once, below the target directory, with the system's compiler and
//! library.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::installs::{install_step, installed, output_of};

/// One case of a program in `tests/c` against a server.
pub(crate) fn c_script(name: &str, case: &str, url: &str) -> Command {
    let mut command = Command::new(compiled(name));
    command.arg(case).arg(url);
    command
}

fn compiled(name: &str) -> PathBuf {
    let folder = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/c"));
    let read = |file: &Path| std::fs::read_to_string(file).expect("the source should be readable");
    let source = folder.join(name).with_extension("c");
    let dir = installed("c", &(read(&source) + &read(&folder.join("common.h"))), |dir| {
        let probe = ["-fsyntax-only", "-include", "nats/nats.h", "-xc", "/dev/null"];
        install_step(Command::new("cc").args(probe), "needs the NATS client for C: install the package libnats-dev")?;
        let mut command = Command::new("cc");
        command.args(["-std=gnu11", "-O1", "-g", "-Wall", "-Wextra", "-Werror", "-DNATS_HAS_STREAMING", "-o"]);
        command.arg(dir.join(name)).arg(&source).args(["-lnats", "-lpthread"]);
        output_of(&mut command).unwrap_or_else(|problem| panic!("{problem}"));
        Ok(())
    });
    dir.join(name)
}
