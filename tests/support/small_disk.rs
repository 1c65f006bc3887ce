//! A file system that a test can fill.

use std::process::Command;

use tempfile::TempDir;

/// In memory, as long as this lives.
pub(crate) struct SmallDisk(TempDir);

impl SmallDisk {
    /// Of 48 MiB. After [`crate::harness::require_right_to_mount`], as the next one.
    pub(crate) fn mount() -> Self {
        Self::of_mebibytes(48)
    }

    pub(crate) fn of_mebibytes(size: usize) -> Self {
        let options = format!("size={size}m");
        let dir = tempfile::tempdir().expect("a temporary folder");
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(dir.path()).output();
        assert!(mounted.as_ref().is_ok_and(|output| output.status.success()), "{mounted:?}");
        Self(dir)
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

/// Subjects that make a configuration about 900 kB large.
pub(crate) fn long_subjects(stream: &str) -> Vec<String> {
    (0..60).map(|nth| format!("{stream}.{nth}.{}", "y".repeat(15_000))).collect()
}
