//! A file system that a test can fill.

use std::env;
use std::process::Command;

use tempfile::TempDir;

/// In memory, as long as this lives.
pub(crate) struct SmallDisk(TempDir);

impl SmallDisk {
    /// Of 48 MiB. Within [`with_right_to_mount`], as the next one.
    pub(crate) fn mount() -> Self {
        Self::of_mebibytes(48)
    }

    pub(crate) fn of_mebibytes(size: usize) -> Self {
        Self::try_mount(size).expect("the test has the right to mount")
    }

    fn try_mount(size: usize) -> Option<Self> {
        let options = format!("size={size}m");
        let dir = tempfile::tempdir().expect("a temporary folder");
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(dir.path()).output();
        mounted.is_ok_and(|output| output.status.success()).then(|| Self(dir))
    }

    pub(crate) fn path(&self) -> &str {
        self.0.path().to_str().expect("a path in UTF-8")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}

/// Runs the body of a test where it may mount: here, or else in a copy of this process with a user namespace. The test
/// fails if neither is possible.
pub(crate) fn with_right_to_mount(test: impl FnOnce()) {
    const IS_COPY: &str = "LEAT_TEST_IN_NAMESPACE";
    const NEEDS: &str = "mounting a tmpfs needs root or `unshare -Urm`";
    if SmallDisk::try_mount(1).is_some() {
        return test();
    }
    assert!(env::var_os(IS_COPY).is_none(), "{NEEDS}");
    let (program, thread) = (env::current_exe().expect("the test's program"), std::thread::current());
    let name = thread.name().expect("a test's thread has its name");
    let copy = Command::new("unshare").arg("-Urm").arg(program).args(["--exact", name]).env(IS_COPY, "1").output();
    let copy = copy.expect(NEEDS);
    let (stdout, stderr) = (String::from_utf8_lossy(&copy.stdout), String::from_utf8_lossy(&copy.stderr));
    assert!(stdout.contains("ok. 1 passed"), "{NEEDS}, and with the latter:\n{stdout}{stderr}");
}

/// Subjects that make a configuration about 900 kB large.
pub(crate) fn long_subjects(stream: &str) -> Vec<String> {
    (0..60).map(|nth| format!("{stream}.{nth}.{}", "y".repeat(15_000))).collect()
}
