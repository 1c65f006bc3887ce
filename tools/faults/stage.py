"""What a fault is given: the cluster, chance, its victims, and a record of what it has done."""

import contextlib
import random
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from .cluster import Cluster, Server

SHORTEST_FAULT_SECONDS = 1


class Stage:
    def __init__(self, cluster: Cluster, seed: str, longest_seconds: float) -> None:
        self.cluster, self.rng, self.longest_seconds = cluster, random.Random(seed), longest_seconds
        self.streams = cluster.streams()
        # Victims have replicas of the stream in which lost messages are counted.
        self.counted_stream = next(name for name in self.streams if name.endswith("_log"))
        self.unharmed = cluster.holders(self.counted_stream)
        self.replicas = len(self.unharmed)
        if self.rng.random() < 2 / 3:
            self.rng.shuffle(self.unharmed)
        self.deeds: list[str] = []
        # Why the fault does not count.
        self.misses: list[str] = []

    def victim(self) -> Server:
        """A server that no other part of this fault has got."""
        return self.unharmed.pop(0)

    def minority(self) -> list[Server]:
        """The largest minority of the replicas, as far as other parts of this fault have left servers."""
        return [self.victim() for _ in range(min((self.replicas - 1) // 2, len(self.unharmed)))]

    def note(self, deed: str, *servers: Server) -> None:
        self.deeds.append(f"{deed} {names(*servers)}".strip())

    def demand(self, has_happened: bool, otherwise: str) -> None:
        """Evidence of an effect. It raises nothing, since the fault has to be healed either way."""
        if not has_happened:
            self.misses.append(otherwise)

    def hold(self) -> None:
        time.sleep(self.rng.uniform(SHORTEST_FAULT_SECONDS, self.longest_seconds))


# Entering deals it, leaving heals it.
Fault = Callable[[Stage], contextlib.AbstractContextManager[None]]


def names(*servers: Server) -> str:
    return ",".join(server.name for server in servers)


@contextlib.contextmanager
def meanwhile(step: Callable[[], object], pause: Callable[[], float]) -> Iterator[None]:
    """Does a step at once, and again after each pause."""
    is_over = threading.Event()

    def repeat() -> None:
        while not is_over.wait(pause()):
            step()

    step()
    with ThreadPoolExecutor() as thread:
        repeating = thread.submit(repeat)
        try:
            yield
        finally:
            is_over.set()
        repeating.result()
