//! Running scripts with the clients for Python, which are installed in their pinned versions.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use super::installs::{installed, output_of};

/// The interpreter of a virtual environment, or why it could not be installed.
type Interpreter = OnceLock<Result<PathBuf, String>>;

/// One case of a script in `tests/python` against a server.
pub(crate) fn python_script(file: &str, case: &str, url: &str) -> Command {
    script(python_env(), file, case, url)
}

/// One case of `tests/python/streaming.py`. The streaming client has an environment of its own, since it needs an older
/// package of the name `nats`.
pub(crate) fn python_streaming_script(case: &str, url: &str) -> Command {
    static PYTHON: Interpreter = OnceLock::new();
    script(interpreter(&PYTHON, "python-streaming", "requirements-streaming.txt"), "streaming.py", case, url)
}

fn script(python: &Path, file: &str, case: &str, url: &str) -> Command {
    let mut command = Command::new(python);
    // Nothing is compiled into the folder of the scripts.
    command.arg("-B").arg(tests_dir().join(file)).arg(case).arg(url);
    command
}

/// The interpreter of a virtual environment that holds the client in its pinned version.
pub(crate) fn python_env() -> &'static Path {
    static PYTHON: Interpreter = OnceLock::new();
    interpreter(&PYTHON, "python", "requirements.txt")
}

fn interpreter(once: &'static Interpreter, name: &str, requirements: &str) -> &'static Path {
    once.get_or_init(|| install(name, requirements)).as_deref().unwrap_or_else(|problem| panic!("{problem}"))
}

fn install(name: &str, requirements: &str) -> Result<PathBuf, String> {
    const CHECK: &str = "import sys, venv, ensurepip; print(sys.version); sys.exit(sys.version_info < (3, 9))";
    let version = output_of(Command::new("python3").args(["-c", CHECK])).map_err(|_| {
        "the tests with Python clients need python3 of version 3.9 or later with its venv module: install python3 and \
         python3-venv"
            .to_owned()
    })?;
    let requirements = tests_dir().join(requirements);
    let pins =
        std::fs::read_to_string(&requirements).map_err(|error| format!("{}: {error}", requirements.display()))?;
    let dir = installed(name, &format!("{version}{pins}"), |dir| {
        output_of(Command::new("python3").args(["-m", "venv"]).arg(dir))?;
        let pip = ["-m", "pip", "install", "--no-input", "--requirement"];
        output_of(Command::new(dir.join("bin/python")).args(pip).arg(&requirements)).map(drop)
    })?;
    Ok(dir.join("bin/python"))
}

fn tests_dir() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/python"))
}
