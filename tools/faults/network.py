"""Partitions: packets between servers are dropped. Clients reach all servers all the time."""

import itertools
import random
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from .cluster import Server
from .stage import Stage, meanwhile, names

# From the first server to the second.
Way = tuple[Server, Server]


class Filter:
    """Drops the packets of some ways where they arrive, and counts them."""

    def __init__(self, stage: Stage) -> None:
        self.stage, self.dropped = stage, 0
        self.filtering: set[Server] = set()

    def drop(self, ways: Iterable[Way]) -> None:
        for source, target in ways:
            rule = f"type filter hook input priority 0; ip saddr {source.address} counter drop"
            table = f"table ip fault {{ chain from_{source.number} {{ {rule}; }}; }}"
            target.run("nft", table, needs="nftables in the kernel")
            self.filtering.add(target)

    def lift(self) -> None:
        while self.filtering:
            server = self.filtering.pop()
            self.dropped += sum(map(int, re.findall(r"packets (\d+)", server.run("nft", "list table ip fault"))))
            server.run("nft", "delete table ip fault")

    def heal(self) -> None:
        self.lift()
        self.stage.note(f"{self.dropped} packets dropped")
        self.stage.demand(self.dropped > 0, "no packet was dropped")


def between(some: list[Server], others: list[Server]) -> list[Way]:
    return [*itertools.product(some, others), *itertools.product(others, some)]


def apart(stage: Stage, some: list[Server]) -> list[Server]:
    return [server for server in stage.cluster.servers if server not in some]


def dropping(stage: Stage, ways: Iterable[Way]) -> Iterator[None]:
    packets = Filter(stage)
    packets.drop(ways)
    yield
    packets.heal()


@contextmanager
def halves(stage: Stage) -> Iterator[None]:
    minority = stage.minority()
    stage.note("cut off", *minority)
    yield from dropping(stage, between(minority, apart(stage, minority)))


@contextmanager
def bridge(stage: Stage) -> Iterator[None]:
    """Two sides that reach each other only through one server, so that each has a majority with that."""
    side = stage.minority()
    middle = stage.rng.choice(apart(stage, side))
    other_side = apart(stage, [*side, middle])
    stage.note(f"{names(*side)} cut from", *other_side)
    yield from dropping(stage, between(side, other_side))


@contextmanager
def one_way(stage: Stage) -> Iterator[None]:
    minority, is_deaf = stage.minority(), stage.rng.random() < 0.5
    stage.note("no packets to" if is_deaf else "no packets from", *minority)
    ends = (apart(stage, minority), minority) if is_deaf else (minority, apart(stage, minority))
    yield from dropping(stage, itertools.product(*ends))


@contextmanager
def flapping(stage: Stage) -> Iterator[None]:
    """Other halves each time, with a whole network in between."""
    packets, rng, servers = Filter(stage), random.Random(stage.rng.random()), stage.cluster.servers
    stage.note("flapping")

    def flap() -> None:
        if packets.filtering:
            packets.lift()
        else:
            minority = rng.sample(servers, (len(servers) - 1) // 2)
            packets.drop(between(minority, apart(stage, minority)))

    with meanwhile(flap, lambda: rng.uniform(0.1, 1.5)):
        yield
        # One span is often too short for more than a few changes.
        stage.hold()
    packets.heal()
