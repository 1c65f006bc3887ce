"""Many faults in a row for one cluster: rounds of `leat-bench verify`, beside streams that outlast them all."""

import contextlib
import dataclasses
import itertools
import random
import sys
import time
from collections.abc import Callable, Iterator

from .ballast import Ballast
from .cluster import Cluster, Product
from .stage import Stage
from .steps import LAME_DUCK_ARGS, STEPS
from .trial import Outcome, Settings, keep_evidence, verify

# A round takes no further step after so many, or after this time: its histories are in memory, and all is read again.
ROUND_STEPS = 10
ROUND_SECONDS = 20
# The least that a server is expected to copy in a second, while clients publish.
REFILL_MEGABYTES = 8


class Failed(Exception):
    """The cluster has not kept a promise."""


class Row:
    """A cluster on 127.0.0.1 with its ballast."""

    def __init__(self, cluster: Cluster, settings: Settings, seed: int, megabytes: int) -> None:
        self.cluster, self.settings, self.seed = cluster, settings, seed
        self.begun = time.monotonic()
        self.outcomes: list[Outcome] = []
        cluster.start(settings.replicas)
        self.ballast = Ballast(cluster, settings.replicas, megabytes)

    def say(self, text: str) -> None:
        print(f"{time.monotonic() - self.begun:5.0f} s  {text}", file=sys.stderr)

    def settle(self) -> None:
        """Ends a step. Each leaves a message in each stream of the ballast."""
        self.cluster.await_health()
        self.ballast.extend(1)

    def round(self, faults: Callable[[], None]) -> None:
        outcome, seed = Outcome(), self.seed + len(self.outcomes)
        self.outcomes.append(outcome)
        verify(self.settings, self.cluster, seed, outcome, faults)
        self.say(f"round {len(self.outcomes)}: {outcome}")
        self.cluster.ensure_running()
        if outcome.is_bad():
            raise Failed(outcome)
        self.ballast.check_sample(random.Random(seed))

    def check_ballast(self) -> None:
        self.ballast.check_all()
        self.cluster.ensure_running()
        self.say(f"each replica has all {sum(self.ballast.ends.values())} messages of the ballast")


def with_row(
    settings: Settings, product: Product, seed: int, megabytes: int, label: str, work: Callable[[Row], None]
) -> int:
    """Returns an exit code. `label` names the folder that keeps the logs and stores if anything goes wrong."""
    patience = settings.patience + megabytes / REFILL_MEGABYTES
    settings = dataclasses.replace(settings, patience=patience)
    with contextlib.ExitStack() as stack:
        cluster = Cluster(stack, product, patience, is_local=True)
        try:
            work(Row(cluster, settings, seed, megabytes))
        except KeyboardInterrupt:
            print("interrupted", file=sys.stderr)
            return 2
        except (Failed, RuntimeError, OSError) as failure:
            cluster.reap()
            failures = list(dict.fromkeys([*cluster.crashes, str(failure)]))
            keep_evidence(cluster, Outcome(failures=failures), settings.evidence / label)
            print(f"FAILED: {'; '.join(failures)}\nLogs and stores are in {settings.evidence / label}", file=sys.stderr)
            return 1
    return 0


def order(kinds: list[str], rng: random.Random) -> Iterator[str]:
    """Each kind once, so that a short run has them all. Then as their shares say."""
    yield from rng.sample(kinds, len(kinds))
    deck = [kind for kind in kinds for _ in range(STEPS[kind].share)]
    while True:
        yield from rng.sample(deck, len(deck))


def deal_in_a_row(
    settings: Settings, product: Product, kinds: list[str], seed: int, count: int, minutes: float, megabytes: int
) -> int:
    kinds, begun = list(dict.fromkeys(kinds or STEPS)), time.monotonic()
    waiting = list(enumerate(itertools.islice(order(kinds, random.Random(seed)), count), 1))
    # How long each step has taken until the cluster was healthy; `None` if it does not count.
    times: dict[str, list[float | None]] = {kind: [] for kind in kinds}
    outcomes: list[Outcome] = []

    def take_steps(row: Row) -> None:
        end = min(time.monotonic() + ROUND_SECONDS, begun + 60 * minutes)
        for _ in range(min(ROUND_STEPS, len(waiting))):
            number, kind = waiting.pop(0)
            start, stage = time.monotonic(), Stage(row.cluster, f"{seed} {number}", settings.longest_fault)
            try:
                STEPS[kind].take(stage)
                row.settle()
            finally:
                row.say(f"{number} {kind}: {Outcome(stage.deeds, stage.misses)}")
            times[kind].append(None if stage.misses else time.monotonic() - start)
            if time.monotonic() > end:
                break

    def work(row: Row) -> None:
        nonlocal outcomes
        outcomes = row.outcomes
        row.say(f"the cluster holds {megabytes} MB")
        while waiting and time.monotonic() <= begun + 60 * minutes:
            row.round(lambda: take_steps(row))
        row.check_ballast()

    product = dataclasses.replace(product, command=[*product.command, *LAME_DUCK_ARGS])
    code = with_row(settings, product, seed, megabytes, f"in-a-row-{seed}", work)
    print("| Step | Faults | Not counted | Mean time until healthy | Longest |\n|---|---|---|---|---|")
    for kind, of_kind in [*times.items(), ("**all**", list(itertools.chain(*times.values())))]:
        counted = [seconds for seconds in of_kind if seconds is not None]
        figures = f"{sum(counted) / len(counted):.1f} s | {max(counted):.1f} s" if counted else "- | -"
        print(f"| {kind} | {len(counted)} | {len(of_kind) - len(counted)} | {figures} |")
    acknowledged, lost = sum(outcome.acknowledged for outcome in outcomes), sum(outcome.lost for outcome in outcomes)
    taken, verdict = (time.monotonic() - begun) / 60, ("Passed", "FAILED", "Interrupted")[code]
    print(
        f"\nSeed {seed}, {settings.replicas} replicas of {megabytes} MB, {len(outcomes)} rounds, {taken:.0f} minutes."
    )
    print(f"{verdict}: {lost} of {acknowledged:,} messages of `log` lost.")
    return code or (2 if any(of_kind and not any(of_kind) for of_kind in times.values()) else 0)
