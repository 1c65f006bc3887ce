//! How much processor time and memory the control groups of this process allow, as containers and systemd units set it.

use std::fs;
use std::path::{Path, PathBuf};

/// Processors' worth of time that the tightest group around this process allows; `None` if no group limits it.
pub(super) fn processors() -> Option<f64> {
    tightest(Path::new("/"), "cpu", processors_of)
}

/// Bytes of memory, likewise.
pub(super) fn memory() -> Option<u64> {
    tightest(Path::new("/"), "memory", memory_of)
}

/// The two ways in which the kernel shows control groups.
#[derive(Clone, Copy, PartialEq)]
enum Version {
    One,
    Two,
}

/// The lowest `limit` of the groups around this process that `controller` governs.
fn tightest<T: PartialOrd>(root: &Path, controller: &str, limit: fn(&Path, Version) -> Option<T>) -> Option<T> {
    let lower = |one: T, other: T| if other < one { other } else { one };
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
    let mounts = fs::read_to_string(root.join("proc/self/mountinfo")).ok()?;
    let limits = mounts.lines().filter_map(|line| mount(line, controller)).filter_map(|(version, top, mount_point)| {
        let group = groups.lines().find_map(|line| own_group(line, version, controller))?;
        let below = below(group, &top)?;
        let mount_point = root.join(mount_point.strip_prefix("/").ok()?);
        let around = below.ancestors().filter_map(|group| limit(&mount_point.join(group), version));
        around.reduce(lower)
    });
    limits.reduce(lower)
}

/// The hierarchy that a line of `mountinfo` mounts, if it may have `controller`: its version, the group at
/// the top of the mount, and where it is mounted.
fn mount(line: &str, controller: &str) -> Option<(Version, PathBuf, PathBuf)> {
    let (place, kind) = line.split_once(" - ")?;
    let mut place = place.split(' ').skip(3);
    let (top, mount_point) = (place.next()?, place.next()?);
    let mut kind = kind.split(' ');
    let version = match kind.next()? {
        "cgroup" if kind.nth(1)?.split(',').any(|option| option == controller) => Version::One,
        "cgroup2" => Version::Two,
        _ => return None,
    };
    Some((version, unescape(top).into(), unescape(mount_point).into()))
}

/// Blanks and their like are octal numbers in `mountinfo`.
fn unescape(text: &str) -> String {
    [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")]
        .iter()
        .fold(text.to_owned(), |text, (escaped, plain)| text.replace(escaped, plain))
}

/// The group of this process, if this line of `/proc/self/cgroup` is about that hierarchy.
fn own_group<'a>(line: &'a str, version: Version, controller: &str) -> Option<&'a Path> {
    let mut fields = line.splitn(3, ':').skip(1);
    let (controllers, group) = (fields.next()?, fields.next()?);
    let is_meant = match version {
        Version::One => controllers.split(',').any(|name| name == controller),
        Version::Two => controllers.is_empty(),
    };
    is_meant.then_some(Path::new(group))
}

/// Where `group` is below the mounted group `top`; `None` if it is elsewhere. A top outside of this process's namespace
/// has no name, but it holds the process.
fn below<'a>(group: &'a Path, top: &Path) -> Option<&'a Path> {
    if top.starts_with("/..") {
        return Some(Path::new(""));
    }
    group.strip_prefix(top).ok()
}

/// The memory that one group allows by itself. Above `memory.high` the kernel throttles, above the others it kills.
fn memory_of(group: &Path, version: Version) -> Option<u64> {
    let names: &[&str] = match version {
        Version::One => &["memory.limit_in_bytes"],
        Version::Two => &["memory.max", "memory.high"],
    };
    names.iter().filter_map(|name| fs::read_to_string(group.join(name)).ok()?.trim().parse().ok()).min()
}

/// The processor time that one group allows by itself.
fn processors_of(group: &Path, version: Version) -> Option<f64> {
    let read = |name| fs::read_to_string(group.join(name)).ok();
    let (quota, period) = match version {
        Version::One => (read("cpu.cfs_quota_us")?, read("cpu.cfs_period_us")?),
        Version::Two => {
            let both = read("cpu.max")?;
            let (quota, period) = both.trim().split_once(' ')?;
            (quota.to_owned(), period.to_owned())
        }
    };
    // `max` and -1 stand for no limit.
    let (quota, period): (u64, u64) = (quota.trim().parse().ok()?, period.trim().parse().ok()?);
    (period > 0).then(|| quota as f64 / period as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A machine with these files, and what it allows.
    fn allowed(files: &[(&str, &str)]) -> Option<f64> {
        tightest(machine(files).path(), "cpu", processors_of)
    }

    fn machine(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    const MOUNT_2: &str =
        "24 1 0:22 / /proc rw - proc proc rw\n30 23 0:26 / /sys/fs/cgroup rw,nosuid - cgroup2 cgroup2 rw,nsdelegate\n";

    /// Version 2: the tightest of the group and those around it counts, and `max` is no limit.
    #[test]
    fn nested_groups() {
        let case = |unit: &str, slice: &str| {
            allowed(&[
                ("proc/self/cgroup", "0::/system.slice/leat.service\n"),
                ("proc/self/mountinfo", MOUNT_2),
                ("sys/fs/cgroup/system.slice/leat.service/cpu.max", unit),
                ("sys/fs/cgroup/system.slice/cpu.max", slice),
                ("sys/fs/cgroup/other.slice/cpu.max", "1000 100000\n"),
            ])
        };
        assert_eq!(case("250000 100000\n", "max 100000\n"), Some(2.5));
        assert_eq!(case("250000 100000\n", "50000 100000\n"), Some(0.5));
        assert_eq!(case("max 100000\n", "400000 100000\n"), Some(4.0));
        assert_eq!(case("max 100000\n", "max 100000\n"), None);
        assert_eq!(case("", "nonsense"), None);
    }

    /// A container sees its own group at the top, whether it is named there (version 1 without a namespace), is the
    /// root of its namespace, or lies below a mount from outside.
    #[test]
    fn containers() {
        let mount_1 = "40 32 0:30 /docker/ab /sys/fs/cgroup/cpu,cpuacct ro shared:9 - cgroup cgroup rw,cpu,cpuacct\n\
            41 32 0:31 /docker/ab /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n";
        let version_1 = |quota| {
            allowed(&[
                ("proc/self/cgroup", "5:memory:/docker/ab\n4:cpu,cpuacct:/docker/ab\n0::/\n"),
                ("proc/self/mountinfo", mount_1),
                ("sys/fs/cgroup/cpu,cpuacct/cpu.cfs_quota_us", quota),
                ("sys/fs/cgroup/cpu,cpuacct/cpu.cfs_period_us", "100000\n"),
            ])
        };
        assert_eq!(version_1("150000\n"), Some(1.5));
        assert_eq!(version_1("-1\n"), None);
        for top in ["/", "/../.."] {
            let mount = format!("30 23 0:26 {top} /sys/fs/my\\040groups ro - cgroup2 cgroup rw\n");
            let files = [
                ("proc/self/cgroup", "0::/\n"),
                ("proc/self/mountinfo", &*mount),
                ("sys/fs/my groups/cpu.max", "200000 100000\n"),
            ];
            assert_eq!(allowed(&files), Some(2.0), "{top}");
        }
    }

    #[test]
    fn memory_in_both_versions() {
        let memory = |files: &[(&str, &str)]| tightest(machine(files).path(), "memory", memory_of);
        let version_2 = |max, high| {
            memory(&[
                ("proc/self/cgroup", "0::/slice/unit\n"),
                ("proc/self/mountinfo", MOUNT_2),
                ("sys/fs/cgroup/slice/memory.max", max),
                ("sys/fs/cgroup/slice/unit/memory.high", high),
            ])
        };
        assert_eq!(version_2("4096\n", "max\n"), Some(4096));
        assert_eq!(version_2("4096\n", "1024\n"), Some(1024));
        assert_eq!(version_2("max\n", "max\n"), None);
        let version_1 = [
            ("proc/self/cgroup", "5:memory:/docker/ab\n4:cpu:/other\n"),
            ("proc/self/mountinfo", "41 32 0:31 /docker/ab /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "8192\n"),
        ];
        assert_eq!(memory(&version_1), Some(8192));
    }

    /// Where nothing can be known there is no limit.
    #[test]
    fn no_groups() {
        assert_eq!(allowed(&[]), None);
        assert_eq!(allowed(&[("proc/self/cgroup", ""), ("proc/self/mountinfo", MOUNT_2)]), None);
        let elsewhere = [
            ("proc/self/cgroup", "0::/a\n"),
            ("proc/self/mountinfo", "30 23 0:26 /b /mnt rw - cgroup2 cgroup2 rw\n"),
            ("mnt/cpu.max", "100000 100000\n"),
        ];
        assert_eq!(allowed(&elsewhere), None);
    }
}
