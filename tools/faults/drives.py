"""Full and stalled disks."""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from .cluster import Server
from .disks import MIB
from .machine import Overdue, wait_for
from .stage import Stage, meanwhile

# A server may have files ready that last for a while.
NOTICE_SECONDS = 20


@contextmanager
def full(stage: Stage) -> Iterator[None]:
    yield from without_space(stage, stage.minority())


@contextmanager
def full_all(stage: Stage) -> Iterator[None]:
    yield from without_space(stage, stage.cluster.servers)


def without_space(stage: Stage, victims: list[Server]) -> Iterator[None]:
    def is_noticed() -> bool:
        return any(b"no space left" in server.log.read_bytes().lower() for server in victims)

    def fill_all() -> None:
        for server in victims:
            fill(server)

    stage.note("full disk of", *victims)
    # What a server frees is taken too.
    with meanwhile(fill_all, lambda: 0.05):
        with suppress(Overdue):
            wait_for("a server logs that it has no space", is_noticed, NOTICE_SECONDS)
        yield
    stage.demand(is_noticed(), "no server has logged that it has no space")
    for server in victims:
        (server.disk / "filler").unlink()


def fill(server: Server) -> None:
    with (server.disk / "filler").open("ab") as filler:
        for size in 64 * MIB, MIB, 4096:
            try:
                while True:
                    os.posix_fallocate(filler.fileno(), os.fstat(filler.fileno()).st_size, size)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise


@contextmanager
def stall(stage: Stage) -> Iterator[None]:
    victims = stage.minority()
    stage.note("stalled disk of", *victims)
    drives = [server.need_drive() for server in victims]
    for drive in drives:
        drive.stall()
    # A server that does not flush leaves its writes to the kernel, which takes its time.
    with suppress(Overdue):
        wait_for("a request waits", lambda: all(drive.requests_under_way() for drive in drives), NOTICE_SECONDS)
    yield
    for drive in drives:
        stage.demand(drive.requests_under_way() > 0, "no request has waited for the drive")
        drive.resume()
