"""Kills, pauses and power cuts."""

import secrets
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager

from .cluster import Server
from .stage import Stage


@contextmanager
def kill(stage: Stage) -> Iterator[None]:
    yield from killed(stage, stage.minority())


@contextmanager
def kill_all(stage: Stage) -> Iterator[None]:
    yield from killed(stage, stage.cluster.servers)


def killed(stage: Stage, victims: list[Server]) -> Iterator[None]:
    # A second or third kill meets the recovery from the one before.
    kills = stage.rng.randint(1, 3)
    stage.note(f"{kills} x kill of", *victims)
    for number in range(kills):
        if number > 0:
            start(victims)
            time.sleep(stage.rng.uniform(0, 1))
        for server in victims:
            server.signal(signal.SIGKILL)
        for server in victims:
            server.await_end()
    yield
    start(victims)


@contextmanager
def pause(stage: Stage) -> Iterator[None]:
    victims = stage.minority()
    stage.note("pause of", *victims)
    for server in victims:
        server.pause()
    yield
    for server in victims:
        server.resume()


@contextmanager
def power(stage: Stage) -> Iterator[None]:
    yield from without_power(stage, stage.minority())


@contextmanager
def power_all(stage: Stage) -> Iterator[None]:
    yield from without_power(stage, stage.cluster.servers)


def without_power(stage: Stage, victims: list[Server]) -> Iterator[None]:
    stage.note("power cut of", *victims)
    unflushed = secrets.token_bytes(4096)
    for server in victims:
        (server.disk / "unflushed").write_bytes(unflushed)
    # All drives stop first, so that none finishes a flush after its server, and no server sees its drive fail.
    for server in victims:
        server.need_drive().stall()
    for server in victims:
        server.signal(signal.SIGKILL)
    for server in victims:
        server.switch_off()
    yield
    for server in victims:
        server.need_drive().restore()
        file = server.disk / "unflushed"
        stage.demand(not file.exists() or file.read_bytes() != unflushed, "an unflushed file has outlasted the cut")
    start(victims)


def start(servers: list[Server]) -> None:
    for server in servers:
        server.start()
