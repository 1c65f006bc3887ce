//! Running scripts with the clients for Python, which are installed in their pinned versions.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::installs::virtual_environment;

/// One case of a script in `tests/python` against a server.
pub(crate) fn python_script(file: &str, case: &str, url: &str) -> Command {
    script(&python_env(), file, case, url)
}

/// One case of `tests/python/streaming.py`. The streaming client has an environment of its own, since it needs an older
/// package of the name `nats`.
pub(crate) fn python_streaming_script(case: &str, url: &str) -> Command {
    let dir = virtual_environment("python-streaming", include_str!("../python/requirements-streaming.txt"));
    script(&dir.join("bin/python"), "streaming.py", case, url)
}

fn script(python: &Path, file: &str, case: &str, url: &str) -> Command {
    let mut command = Command::new(python);
    // Nothing is compiled into the folder of the scripts.
    command.arg("-B").arg(tests_dir().join(file)).arg(case).arg(url);
    command
}

/// The interpreter of a virtual environment that holds the client in its pinned version.
pub(crate) fn python_env() -> PathBuf {
    virtual_environment("python", include_str!("../python/requirements.txt")).join("bin/python")
}

fn tests_dir() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/python"))
}
