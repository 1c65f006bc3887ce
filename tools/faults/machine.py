"""Running the programs of this machine, waiting for conditions, and naming what the machine lacks."""

import argparse
import os
import pathlib
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator

ROOT = pathlib.Path(__file__).resolve().parents[2]
PACKAGES = {
    "fusermount3": "fuse3",
    "ip": "iproute2",
    "losetup": "mount",
    "mkfs.btrfs": "btrfs-progs",
    "mkfs.ext4": "e2fsprogs",
    "mount": "mount",
    "nbdfuse": "libnbd-bin",
    "nbdkit": "nbdkit",
    "nft": "nftables",
    "nsenter": "util-linux",
    "tc": "iproute2",
    "unshare": "util-linux",
}


class Missing(Exception):
    """What this machine lacks for a fault."""


class Overdue(RuntimeError):
    """Something has not happened in time."""


def run(*command: str | pathlib.Path, needs: str | None = None) -> str:
    """`needs`: what the kernel lacks if the command fails."""
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode == 0:
        return done.stdout.strip()
    said = f"{' '.join(map(str, command))}: {(done.stderr or done.stdout).strip()}"
    raise Missing(f"{needs} ({said})") if needs else RuntimeError(said)


def succeeds(*command: str | pathlib.Path) -> bool:
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def need(*programs: str) -> None:
    for name in programs:
        if not shutil.which(name):
            raise Missing(f"{name} (apt install {PACKAGES[name]})")


def need_root() -> None:
    if os.geteuid() != 0:
        raise Missing("root")


def attempts(what: str, seconds: float = 30) -> Iterator[None]:
    """For a loop that is left when something has happened."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        yield
        time.sleep(0.05)
    raise Overdue(f"waited in vain until {what}")


def wait_for(what: str, condition: Callable[[], bool], seconds: float = 30) -> None:
    for _ in attempts(what, seconds):
        if condition():
            return


def program(name: str) -> str:
    """The type of an argument that names a program."""
    found = shutil.which(name)
    if not found:
        raise argparse.ArgumentTypeError(f"{name} is no program")
    return str(pathlib.Path(found).absolute())
