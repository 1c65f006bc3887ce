"""Disks in image files, among them one that can fail, stall, and lose its volatile cache."""

import contextlib
import os
import pathlib
import signal
import subprocess
import tempfile
from collections.abc import Iterator

from .machine import Missing, need, need_root, run, succeeds, wait_for

MIB = 1 << 20


def need_loop() -> None:
    need_root()
    need("losetup", "mkfs.ext4", "mount")
    if not pathlib.Path("/dev/loop-control").exists():
        raise Missing("/dev/loop-control (modprobe loop)")


def need_nbd() -> None:
    need_loop()
    need("nbdkit", "nbdfuse", "fusermount3")
    if not pathlib.Path("/dev/fuse").exists():
        raise Missing("/dev/fuse (modprobe fuse)")
    for name in ("cache", "error"):
        if not succeeds("nbdkit", f"--filter={name}", "null", "--dump-plugin"):
            raise Missing(f"the filter {name} of nbdkit")


class Disks:
    """Images, what serves them, and mounts. All of it goes when this is closed, whatever has happened."""

    def __init__(self, below: pathlib.Path | None = None) -> None:
        self.stack = contextlib.ExitStack()
        folder = tempfile.TemporaryDirectory(prefix="leat-faults-", dir=below)
        self.folder = pathlib.Path(self.stack.enter_context(folder))

    def __enter__(self) -> "Disks":
        return self

    def __exit__(self, *_: object) -> None:
        self.stack.close()

    def image(self, name: str, mib: int) -> pathlib.Path:
        path = self.folder / name
        with path.open("wb") as file:
            file.truncate(mib * MIB)
        return path

    @contextlib.contextmanager
    def loop(self, file: pathlib.Path) -> Iterator[pathlib.Path]:
        device = pathlib.Path(run("losetup", "--find", "--show", file))
        # A device that is open goes when its last user does, so none stays even if this process is killed.
        with device.open("rb"):
            run("losetup", "--detach", device)
            yield device

    @contextlib.contextmanager
    def mounted(self, device: str | pathlib.Path, *options: str) -> Iterator[pathlib.Path]:
        point = self.folder / "disk"
        point.mkdir(exist_ok=True)
        run("mount", *options, device, point)
        try:
            yield point
        finally:
            # Whoever has it open is a child that was killed just now.
            wait_for(f"{point} is unmounted", lambda: succeeds("umount", point))


class NbdDisk:
    """A disk that nbdkit serves from an image, through nbdfuse and a loop device, with ext4 on it."""

    def __init__(
        self,
        disks: Disks,
        filters: list[str],
        parameters: list[str],
        journal: pathlib.Path | None = None,
        mib: int = 1024,
    ) -> None:
        """`journal`: a device for ext4's journal, where that is not to fail with the rest."""
        self.disks, self.filters, self.parameters, self.journal = disks, filters, parameters, journal
        self.image = disks.image("image", mib)
        self.failing = disks.folder / "failing"
        self.parts = contextlib.ExitStack()
        disks.stack.callback(self.down)

    def up(self, *nbdfuse_options: str) -> pathlib.Path:
        """Returns the device."""
        folder = self.disks.folder
        address, point = folder / "socket", folder / "nbd"
        address.unlink(missing_ok=True)
        point.mkdir(exist_ok=True)
        filters = [f"--filter={name}" for name in self.filters]
        served = ["file", str(self.image), *self.parameters]
        command = ["nbdkit", "--foreground", "--unix", str(address), *filters, *served]
        self.server = subprocess.Popen(command, stderr=subprocess.DEVNULL)
        self.parts.callback(self.cut)
        wait_for("nbdkit listens", address.exists)
        # Its complaints about a server that is gone are what is wanted.
        client = subprocess.Popen(["nbdfuse", *nbdfuse_options, point, "--unix", address], stderr=subprocess.DEVNULL)
        self.parts.callback(client.wait)
        self.parts.callback(succeeds, "fusermount3", "-u", "-z", point)
        wait_for("nbdfuse has mounted", (point / "nbd").exists)
        self.device = self.parts.enter_context(self.disks.loop(point / "nbd"))
        return self.device

    def mount(self) -> pathlib.Path:
        return self.parts.enter_context(self.disks.mounted(self.up()))

    def down(self) -> None:
        self.parts.close()

    def make_file_system(self) -> None:
        device = self.up()
        options = ["-J", f"device={self.journal}"] if self.journal else []
        run("mkfs.ext4", "-q", *options, device)
        self.down()

    def requests_under_way(self) -> int:
        return sum(map(int, pathlib.Path("/sys/block", self.device.name, "inflight").read_text().split()))

    # Its faults.

    def cut(self) -> None:
        self.server.send_signal(signal.SIGKILL)
        self.server.wait()

    def stall(self) -> None:
        self.server.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        self.server.send_signal(signal.SIGCONT)

    def restore(self) -> None:
        self.down()
        self.mount()

    def fail(self) -> None:
        # The file system's own records are not to be what fails: it would be read-only from then on.
        run("sync", "--file-system", self.disks.folder / "disk")
        self.failing.touch()

    def heal(self) -> None:
        self.failing.unlink()


def loses_what_is_not_flushed(disk: NbdDisk) -> None:
    """A disk that kept everything would show nothing."""
    content = os.urandom(MIB)

    def write(place: int, *how: str) -> None:
        command = ["dd", f"of={device}", "bs=1M", f"seek={place}", "iflag=fullblock", *how]
        subprocess.run(command, input=content, check=True, capture_output=True)

    device = disk.up()
    write(0, "oflag=direct", "conv=notrunc,fdatasync")
    write(1, "oflag=direct", "conv=notrunc")
    disk.cut()
    disk.down()
    with disk.up().open("rb") as file:
        found = file.read(2 * MIB)
    disk.down()
    if found != content + bytes(MIB):
        raise RuntimeError("this disk does not lose exactly what was not flushed")
