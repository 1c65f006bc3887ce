//! Running scripts with the clients for Node, which are installed in their pinned versions.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::installs::{install_step, installed};
use super::require;

/// One case of a script in `tests/node` against a server.
pub(crate) fn node_script(file: &str, case: &str, url: &str) -> Command {
    let mut command = require::program("node");
    command.arg(tests_dir().join(file)).arg(case).arg(url).env("CLIENT_DIR", node_env());
    command
}

/// A directory in which the clients are installed in their pinned versions.
fn node_env() -> PathBuf {
    const CHECK: &str = "process.exit(parseInt(process.versions.node) < 18 ? 1 : 0)";
    let (manifest, lock) = (include_str!("../node/package.json"), include_str!("../node/package-lock.json"));
    installed("node", &format!("{manifest}{lock}"), |dir| {
        install_step(Command::new("node").args(["-e", CHECK]), "needs a newer Node: install version 18 or later")?;
        for (name, text) in [("package.json", manifest), ("package-lock.json", lock)] {
            std::fs::write(dir.join(name), text).expect("the directory should be writable");
        }
        let remedy = "npm cannot install tests/node/package.json: connect to the npm registry";
        install_step(require::program("npm").args(["ci", "--no-audit", "--no-fund"]).current_dir(dir), remedy)
    })
}

fn tests_dir() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/node"))
}
