//! A calendar that a test can set while its server runs, by libfaketime. The monotonic clock stays as it is.

use std::fs;

use tempfile::TempDir;

use super::installs::output_of;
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
        fs::write(&draft, format!("{seconds:+}\n")).expect("the folder can be written");
        fs::rename(draft, self.0.path().join("offset")).expect("the folder can be written");
    }

    pub(crate) fn attach(&self, server: ServerBuilder) -> ServerBuilder {
        let library = output_of(require::program("faketime").args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]));
        server
            .env("LD_PRELOAD", library.expect("faketime names its library").trim())
            .env("FAKETIME_TIMESTAMP_FILE", self.0.path().join("offset").to_str().expect("a path in UTF-8"))
            .env("FAKETIME_NO_CACHE", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .env("NO_FAKE_STAT", "1")
    }
}
