#!/usr/bin/env python3
"""Runs the storage tests on disks that really fail.

Each disk is an image file in a temporary folder; no device that was there before is touched. The driver of a scenario
is a test of `cargo test --test integration`; what it has been told is acknowledged stays in its
memory, off that disk. A scenario for which this machine lacks something is skipped with the name of what is missing.

  kill        kill -9 of a process that publishes, again and again
  damage      bits flipped in, and ends cut off, files of every kind
  power       power cut: what was not flushed is lost with the disk's volatile cache
  writes      writes fail with EIO for a while
  flushes     writes succeed and flushes fail with EIO for a while
  full        a file system of 64 MiB is filled, by the store and by another file
  full-btrfs  the same on a btrfs
  full-tmpfs  the same on a tmpfs
  streaming   power cuts while a client of the streaming service publishes
  jetstream-kill, jetstream-power, jetstream-writes, jetstream-flushes
              the same faults while clients of JetStream publish one by one, in windows and with message ids, replace
              values by revision, work off a queue, count, and publish batches, and while streams are copied and
              restored
"""

import argparse
import contextlib
import json
import os
import pathlib
import random
import resource
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time

from faults.disks import Disks, NbdDisk, loses_what_is_not_flushed, need_loop, need_nbd
from faults.machine import ROOT, Missing, need, need_root, run


class Control:
    """Carries out what a driver orders, one word a line; see `Control` in tests/support/disk.rs."""

    def __init__(self, disks: Disks, disk: NbdDisk) -> None:
        self.path = disks.folder / "control"
        self.listener = socket.socket(socket.AF_UNIX)
        self.listener.bind(str(self.path))
        self.listener.listen()
        self.orders = {name: getattr(disk, name) for name in ("cut", "restore", "fail", "heal")}
        self.thread = threading.Thread(target=self.serve, daemon=True)
        self.thread.start()
        disks.stack.callback(self.close)

    def serve(self) -> None:
        connection, _ = self.listener.accept()
        with connection, connection.makefile("rw") as lines:
            for line in lines:
                try:
                    self.orders[line.strip()]()
                    answer = "done"
                except Exception as error:  # The driver fails with it.
                    answer = str(error).replace("\n", "; ")
                lines.write(answer + "\n")
                lines.flush()

    def close(self) -> None:
        # Disks go only when nobody switches them any more.
        with contextlib.suppress(OSError):
            self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()
        self.thread.join(timeout=60)


# ---- scenarios


class Tests:
    """The binary with the drivers, and how long they are to be."""

    def __init__(self, binary: str, rounds: int | None, seed: int) -> None:
        self.binary, self.rounds, self.seed = binary, rounds, seed

    def __call__(self, *names: str, suite: str = "storage", exact: bool = True, **environment: pathlib.Path) -> str:
        settings = {"LEAT_STORAGE_SEED": self.seed, "LEAT_STORAGE_ROUNDS": self.rounds, **environment}
        variables = {name: str(value) for name, value in settings.items() if value is not None}
        command = [self.binary, "--nocapture", "--include-ignored", "--test-threads=1"]
        command += [f"{suite}::{name}" for name in names]
        done = subprocess.run(
            command + ["--exact"] * exact,
            env=os.environ | variables | {"LEAT_TEST_STRICT": "1"},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        output = done.stdout
        if done.returncode != 0:
            raise RuntimeError(output)
        # Behind the name of the test on the same line.
        told = [line[line.index("seed ") :] for line in output.splitlines() if "seed " in line]
        return "; ".join(told)


WRITES = "faults::nothing_is_acknowledged_while_writes_fail"
JETSTREAM_WRITES = "jetstream::nothing_acknowledged_is_lost_while_writes_fail"


def kill(tests: Tests) -> str:
    return tests("kill::nothing_acknowledged_is_lost_when_the_process_is_killed")


def damage(tests: Tests) -> str:
    return tests("damage::", exact=False)


def power(tests: Tests) -> str:
    return power_fails(tests, "kill::nothing_acknowledged_is_lost_when_power_fails", "storage")


def streaming(tests: Tests) -> str:
    return power_fails(tests, "restart::no_acknowledged_message_is_lost_when_power_fails", "streaming")


def power_fails(tests: Tests, name: str, suite: str) -> str:
    need_nbd()
    with Disks() as disks:
        disk = NbdDisk(disks, ["cache"], ["cache=writeback"])
        loses_what_is_not_flushed(disk)
        disk.make_file_system()
        mount = disk.mount()
        control = Control(disks, disk)
        return tests(name, suite=suite, LEAT_STORAGE_DIR=mount, LEAT_STORAGE_CONTROL=control.path)


def jetstream_kill(tests: Tests) -> str:
    return tests("jetstream::nothing_acknowledged_is_lost_when_the_server_is_killed")


def jetstream_power(tests: Tests) -> str:
    return power_fails(tests, "jetstream::nothing_acknowledged_is_lost_when_power_fails", "storage")


def failing(tests: Tests, filters: list[str], name: str = WRITES) -> str:
    need_nbd()
    with Disks() as disks:
        journal = disks.stack.enter_context(disks.loop(disks.image("journal", 64)))
        run("mke2fs", "-q", "-O", "journal_dev", "-b", "4096", journal)
        parameters = ["error=EIO", "error-pwrite-rate=100%", "error-zero-rate=100%", "error-trim-rate=100%"]
        parameters += [f"error-{what}-file={disks.folder / 'failing'}" for what in ("pwrite", "zero", "trim")]
        parameters += ["cache=writeback"] * ("cache" in filters)
        disk = NbdDisk(disks, filters, parameters, journal)
        disk.make_file_system()
        mount = disk.mount()
        control = Control(disks, disk)
        return tests(name, LEAT_STORAGE_DIR=mount, LEAT_STORAGE_CONTROL=control.path)


def writes(tests: Tests) -> str:
    return failing(tests, ["error"])


def flushes(tests: Tests) -> str:
    # What the cache takes reaches what fails only when it is flushed.
    return failing(tests, ["cache", "error"])


def jetstream_writes(tests: Tests) -> str:
    return failing(tests, ["error"], JETSTREAM_WRITES)


def jetstream_flushes(tests: Tests) -> str:
    return failing(tests, ["cache", "error"], JETSTREAM_WRITES)


FULL = ["full::messages_are_refused_until_there_is_space", "full::another_file_takes_all_space_and_is_removed"]


def full(tests: Tests) -> str:
    need_loop()
    with Disks() as disks:
        image = disks.image("image", 64)
        run("mkfs.ext4", "-q", "-m", "0", image)
        mount = disks.stack.enter_context(disks.mounted(disks.stack.enter_context(disks.loop(image))))
        return full_twice(tests, mount)


def full_btrfs(tests: Tests) -> str:
    need_loop()
    need("mkfs.btrfs")
    with Disks() as disks:
        image = disks.image("image", 128)
        run("mkfs.btrfs", "--quiet", image)
        mount = disks.stack.enter_context(disks.mounted(disks.stack.enter_context(disks.loop(image))))
        return full_twice(tests, mount)


def full_tmpfs(tests: Tests) -> str:
    need_root()
    need("mount")
    with Disks() as disks:
        return full_twice(tests, disks.stack.enter_context(disks.mounted("tmpfs", "-t", "tmpfs", "-o", "size=64m")))


def full_twice(tests: Tests, mount: pathlib.Path) -> str:
    told, failures = [], []
    for name in FULL:
        try:
            told.append(tests(name, LEAT_STORAGE_DIR=mount))
        except RuntimeError as failure:
            failures.append(str(failure))
        for entry in mount.iterdir():
            if entry.is_file():
                entry.unlink()
            elif entry.name != "lost+found":
                shutil.rmtree(entry)
    if failures:
        raise RuntimeError("\n".join(told + failures))
    return "; ".join(told)


SCENARIOS = {
    "kill": kill,
    "damage": damage,
    "power": power,
    "writes": writes,
    "flushes": flushes,
    "full": full,
    "full-btrfs": full_btrfs,
    "full-tmpfs": full_tmpfs,
    "streaming": streaming,
    "jetstream-kill": jetstream_kill,
    "jetstream-power": jetstream_power,
    "jetstream-writes": jetstream_writes,
    "jetstream-flushes": jetstream_flushes,
}


def build(debug: bool) -> str:
    """The binary of the integration tests."""
    command = ["cargo", "test", "--test", "integration", "--no-run", "--locked", "--message-format=json"]
    done = subprocess.run(
        command + ["--release"] * (not debug), cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False
    )
    if done.returncode != 0:
        sys.exit(f"the tests do not build: {' '.join(command)}")
    built = (message for message in map(json.loads, done.stdout.splitlines()) if message.get("executable"))
    return next(str(message["executable"]) for message in built if message["target"]["name"] == "integration")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenarios", nargs="*", metavar="scenario", help="which ones (all)")
    parser.add_argument("--rounds", type=int, help="rounds of each (each has its own default)")
    parser.add_argument("--seed", type=int, default=random.getrandbits(32), help="where chance begins (anywhere)")
    parser.add_argument("--debug", action="store_true", help="use a debug build")
    parser.add_argument("--binary", metavar="FILE", help="use this test binary and build none")
    options = parser.parse_args()
    for name in options.scenarios:
        if name not in SCENARIOS:
            parser.error(f"{name}: not one of {', '.join(SCENARIOS)}")
    # Ends as an error does, so that nothing stays mounted.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by a signal"))
    # nbdfuse aborts when its server has gone.
    resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))
    tests = Tests(options.binary or build(options.debug), options.rounds, options.seed)
    failed = False
    for name in options.scenarios or SCENARIOS:
        begun = time.monotonic()
        try:
            outcome = f"passed: {SCENARIOS[name](tests)}"
        except Missing as missing:
            outcome = f"skipped: {missing} is missing"
        except (RuntimeError, subprocess.CalledProcessError, OSError) as error:
            failed = True
            outcome = f"FAILED (--seed {options.seed}):\n{error}"
        print(f"{name}, {time.monotonic() - begun:.0f} s: {outcome}", flush=True)
    sys.exit(failed)


if __name__ == "__main__":
    main()
