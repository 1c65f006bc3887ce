"""The kinds of faults, and how they are combined."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass

from . import clock, damage, drives, membership, network, processes
from .stage import Fault, Stage


@dataclass(frozen=True)
class Kind:
    fault: Fault
    needs_filter: bool = False
    needs_drives: bool = False
    spare_servers: int = 0


def any_of(*kinds: Kind) -> Kind:
    return with_needs_of(lambda stage: stage.rng.choice(kinds).fault(stage), *kinds)


def during(outer: Kind, inner: Kind) -> Kind:
    """The second fault begins and is healed while the first one lasts."""

    @contextmanager
    def both(stage: Stage) -> Iterator[None]:
        with outer.fault(stage):
            with inner.fault(stage):
                stage.hold()
            yield

    return with_needs_of(both, outer, inner)


def behind(absence: Kind, loss: Kind) -> Kind:
    """A minority falls behind. Then another one forgets what it had, and returns while the rest is absent.

    The two minorities are then a majority that lacks acknowledged messages, and must not go on by themselves.
    """

    @contextmanager
    def all_three(stage: Stage) -> Iterator[None]:
        with ExitStack() as forgetting:
            with absence.fault(stage):
                stage.hold()
                forgetting.enter_context(loss.fault(stage))
            with absence.fault(stage):
                forgetting.close()
                # Long enough for an election.
                stage.hold()
                yield

    return with_needs_of(all_three, absence, loss)


def with_needs_of(fault: Fault, *parts: Kind) -> Kind:
    needs_filter, needs_drives = any(part.needs_filter for part in parts), any(part.needs_drives for part in parts)
    return Kind(fault, needs_filter, needs_drives, max(part.spare_servers for part in parts))


# No fault at all: what goes wrong here is not due to one.
CONTROL = "none"
SINGLE = {
    CONTROL: Kind(lambda _: nullcontext()),
    "kill": Kind(processes.kill),
    "kill-all": Kind(processes.kill_all),
    "pause": Kind(processes.pause),
    "halves": Kind(network.halves, needs_filter=True),
    "bridge": Kind(network.bridge, needs_filter=True),
    "one-way": Kind(network.one_way, needs_filter=True),
    "flapping": Kind(network.flapping, needs_filter=True),
    "power": Kind(processes.power, needs_drives=True),
    "power-all": Kind(processes.power_all, needs_drives=True),
    "flip": Kind(damage.flip),
    "cut": Kind(damage.cut),
    "stale": Kind(damage.stale),
    "missing": Kind(damage.missing),
    "wipe": Kind(damage.wipe),
    "full": Kind(drives.full, needs_drives=True),
    "full-all": Kind(drives.full_all, needs_drives=True),
    "stall": Kind(drives.stall, needs_drives=True),
    "clock": Kind(clock.jump),
    "scale": Kind(membership.scale, spare_servers=1),
    "move": Kind(membership.move, spare_servers=1),
    "remove-peer": Kind(membership.remove_peer, spare_servers=1),
    "remove-server": Kind(membership.remove_server, spare_servers=1),
}


def one(names: str) -> Kind:
    return any_of(*(SINGLE[name] for name in names.split()))


PARTITION = one("halves bridge one-way flapping")
MEMBERSHIP = one("scale move remove-peer remove-server")
KINDS = SINGLE | {
    "partition+kill": during(PARTITION, one("kill kill-all")),
    "partition+power-all": during(PARTITION, one("power-all")),
    "clock+partition": during(one("clock"), PARTITION),
    "disk+kill": during(one("full stall"), one("kill")),
    "damage+power-all": during(one("flip cut stale missing wipe"), one("power-all")),
    "behind+power": behind(one("pause halves"), one("power")),
    # No server can tell a stale store from a sound one while those that know better are absent.
    "behind+damage": behind(one("pause halves"), one("flip cut missing wipe")),
    "membership+kill": during(MEMBERSHIP, one("kill")),
    "membership+partition": during(MEMBERSHIP, PARTITION),
}
