//! A calendar that a test can set while its server runs. The monotonic clock stays as it is.
//!
//! libfaketime would leave semaphores behind at each kill, and fail when their process id comes again.

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::installs::{installed, output_of};
use super::require;
use super::server::ServerBuilder;

pub(crate) struct FakeClock(TempDir);

impl FakeClock {
    pub(crate) fn ahead_by(seconds: i64) -> Self {
        let clock = Self(TempDir::new().expect("a temporary folder"));
        clock.set_ahead_by(seconds);
        clock
    }

    pub(crate) fn set_ahead_by(&self, seconds: i64) {
        // The server reads the file at any moment.
        let draft = self.0.path().join("draft");
        fs::write(&draft, seconds.to_string()).expect("the folder can be written");
        fs::rename(draft, self.0.path().join("offset")).expect("the folder can be written");
    }

    pub(crate) fn attach(&self, server: ServerBuilder) -> ServerBuilder {
        self.variables().iter().fold(server, |server, (name, value)| server.env(name, value))
    }

    /// For the environment of a command.
    pub(crate) fn variables(&self) -> [(&'static str, String); 2] {
        let text = |path: PathBuf| path.into_os_string().into_string().expect("a path in UTF-8");
        [("LD_PRELOAD", text(library())), ("LEAT_TEST_CLOCK", text(self.0.path().join("offset")))]
    }
}

fn library() -> PathBuf {
    const NAME: &str = "fake_clock.so";
    let source = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/fake_clock.c"));
    let dir = installed("clock", include_str!("fake_clock.c"), |dir| {
        let mut command = require::program("cc");
        command.args(["-D_GNU_SOURCE", "-shared", "-fPIC", "-Wall", "-Werror", "-o"]).arg(dir.join(NAME));
        output_of(command.arg(source).arg("-ldl")).unwrap_or_else(|problem| panic!("{problem}"));
        Ok(())
    });
    dir.join(NAME)
}
