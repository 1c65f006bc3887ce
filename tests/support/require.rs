//! What a test needs of the machine. Each function ends the test, with the remedy, where that is [`missing`].

use std::env;
use std::net::{Ipv6Addr, TcpListener};
use std::path::PathBuf;
use std::process::Command;

use crate::harness::missing;

/// A program in `PATH`.
pub(crate) fn program(name: &str) -> Command {
    Command::new(path_of(name))
}

pub(super) fn path_of(name: &str) -> PathBuf {
    let folders = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&folders).map(|folder| folder.join(name)).find(|file| file.is_file()).unwrap_or_else(|| {
        let package = match name {
            "minio" => "minio-server of conda-forge",
            "mosquitto_pub" | "mosquitto_sub" => "mosquitto-clients",
            "nm" => "binutils",
            "node" => "nodejs",
            "promtool" => "prometheus",
            same => same,
        };
        missing(&format!("needs {name} in PATH: install the package {package}"))
    })
}

/// Lifts the soft limit of open files to the hard one, which has to allow so many.
pub(crate) fn open_files(count: u64) {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` is a valid, writable rlimit for the duration of both calls.
    unsafe {
        assert_eq!(libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit), 0, "getrlimit failed");
        limit.rlim_cur = limit.rlim_max;
        assert_eq!(libc::setrlimit(libc::RLIMIT_NOFILE, &limit), 0, "setrlimit failed");
    }
    if limit.rlim_max < count {
        missing(&format!("needs {count} open files: raise `ulimit -Hn`"));
    }
}

pub(crate) fn io_uring() {
    leat::host::check_io_uring().unwrap_or_else(|problem| missing(&problem.to_string()));
}

pub(crate) fn ipv6() {
    if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_err() {
        missing("needs the address ::1: enable IPv6 on the loopback interface");
    }
}
