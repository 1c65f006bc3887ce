#!/usr/bin/env python3
"""Counts the instructions that a server executes for one message, outside the kernel, and prints a Markdown table.

Needs `cargo build --release` and valgrind, which cannot follow io_uring: the servers use epoll. Other work on the
machine changes the counts too: beside a build they were up to two thirds higher. All rows take about two minutes.
"""

import argparse
import shutil
import subprocess
import tempfile
from pathlib import Path

from replication import BUILT, Server, running
from shards import head, row

MESSAGES = 200_000
WORKS = [
    "js pub",
    "js pub --ids --subjects 1000",
    "js pub --storage memory",
    "js pub --replicas 3 --leader n0",
    "js pub --replicas 3 --leader n0 --ids --subjects 1000",
]


def control(servers: list[Server], order: str) -> None:
    for server in servers:
        subprocess.run(["vgdb", f"--pid={server.process.pid}", order], check=True, capture_output=True)


def total(profile: Path) -> int:
    return next(int(line.split()[1]) for line in profile.read_text().splitlines() if line.startswith("totals:"))


def count(leat: str, bench: str, work: str, keep: Path | None) -> list[int]:
    """For each server. The clients connect to the first."""
    with tempfile.TemporaryDirectory(prefix="leat-instructions-") as folder:
        command = ["valgrind", "--tool=callgrind", f"--callgrind-out-file={folder}/%p", leat, "--io", "epoll"]
        with running(command, count=3 if "--replicas" in work else 1, apart=True) as servers:
            control(servers, "zero")
            load = [bench, *work.split(), "-n", str(MESSAGES), "--url", servers[0].url, "-q"]
            subprocess.run(load, check=True, stdout=subprocess.DEVNULL)
            control(servers, "dump")
            profiles = {server.name: Path(folder, f"{server.process.pid}.1") for server in servers}
        if keep:
            for name, profile in profiles.items():
                shutil.copy(profile, keep / f"{work.replace(' ', '')}.{name}")
        return [total(profile) // MESSAGES for profile in profiles.values()]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("works", nargs="*", default=WORKS, help="arguments of leat-bench, in quotes for each row")
    parser.add_argument("--leat", default=str(BUILT / "leat"), help="its path")
    parser.add_argument("--bench", default=str(BUILT / "leat-bench"), help="its path")
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="for the profiles, which callgrind_annotate reads")
    options = parser.parse_args()
    head("Work", "Only server, or leader", "Follower")
    for work in options.works:
        first, *followers = count(options.leat, options.bench, work, options.keep)
        row(f"`{work}`", f"{first:,}", f"{max(followers):,}" if followers else "")


if __name__ == "__main__":
    main()
