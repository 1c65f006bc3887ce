#!/usr/bin/env python3
"""Runs a command with TMPDIR on a volume like those that clouds rent out, and ends with its exit code.

The volume takes a fixed time for each request of up to 256 KiB, serves a limited number of them at once, and limits its
bytes; what it has not used of those in the last two seconds may follow in a burst. It has no volatile cache, so a write
is its own flush. It is ext4 on nbdkit, nbdfuse and a loop device, in memory. Needs root.
"""

import argparse
import os
import pathlib
import signal
import subprocess
import sys

from faults.disks import Disks, NbdDisk, need_nbd
from faults.machine import Missing, run

# A loop device keeps these for its next user.
QUEUE = {"write_cache": "write through", "max_sectors_kb": "256"}


def mount(disks: Disks, options: argparse.Namespace) -> pathlib.Path:
    at_once = max(1, options.operations * options.flush_ms // 1000)
    delays = [f"delay-{kind}={options.flush_ms}ms" for kind in ("read", "write")]
    limits = [f"rate={options.megabytes * 8_000_000}", "--threads=1", *delays]
    disk = NbdDisk(disks, ["rate", "delay"], limits, mib=options.gibibytes << 10)
    run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", disk.image)
    device = disk.up(f"--connections={at_once}")
    # Otherwise the loop device has one request at a time, and the page cache between.
    run("losetup", "--direct-io=on", device)
    for name, value in QUEUE.items():
        setting = pathlib.Path("/sys/block", device.name, "queue", name)
        disk.parts.callback(setting.write_text, setting.read_text())
        setting.write_text(value)
    return disk.parts.enter_context(disks.mounted(device))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--flush-ms", type=int, default=2, metavar="N", help="the time of a request (2)")
    parser.add_argument("--operations", type=int, default=3000, metavar="N", help="requests a second (3000)")
    parser.add_argument("--megabytes", type=int, default=125, metavar="N", help="a second (125)")
    parser.add_argument("--gibibytes", type=int, default=8, metavar="N", help="its size (8)")
    parser.add_argument("command", nargs=argparse.REMAINDER)
    options = parser.parse_args()
    if not options.command:
        parser.error("name a command")
    # Ends as an error does, so that nothing stays mounted.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by a signal"))
    try:
        need_nbd()
    except Missing as missing:
        sys.exit(f"{missing} is missing")
    with Disks(below=pathlib.Path("/dev/shm")) as disks:
        environment = os.environ | {"TMPDIR": str(mount(disks, options))}
        sys.exit(subprocess.run(options.command, env=environment, check=False).returncode)


if __name__ == "__main__":
    main()
