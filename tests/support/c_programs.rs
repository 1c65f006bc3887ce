//! Programs with the client for C, which are made once, below the target directory, with the system's compiler and
//! library.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::installs::{installed, output_of};

/// One case of a program in `tests/c` against a server.
pub(crate) fn c_script(name: &str, case: &str, url: &str) -> Command {
    let program = compiled(name).unwrap_or_else(|problem| panic!("{problem}"));
    let mut command = Command::new(program);
    command.arg(case).arg(url);
    command
}

fn compiled(name: &str) -> Result<PathBuf, String> {
    let folder = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/c"));
    let read = |file: &Path| std::fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display()));
    let source = folder.join(name).with_extension("c");
    let text = read(&source)? + &read(&folder.join("common.h"))?;
    let dir = installed("c", &text, |dir| {
        let mut command = Command::new("cc");
        command.args(["-std=gnu11", "-O1", "-g", "-Wall", "-Wextra", "-Werror", "-DNATS_HAS_STREAMING", "-o"]);
        command.arg(dir.join(name)).arg(&source).args(["-lnats", "-lpthread"]);
        output_of(&mut command).map(drop).map_err(|problem| {
            format!("the tests with the C client need a C compiler and libnats (gcc, libnats-dev): {problem}")
        })
    })?;
    Ok(dir.join(name))
}
