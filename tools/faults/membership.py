"""Changes of the servers of streams, by nats-server's API, in a cluster with one server to spare.

Entering asks for a change, and leaving waits until it is complete, so that another fault can meet it halfway.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from .cluster import REPLICAS_MAX, SYSTEM_LOGIN, Json, Server
from .machine import attempts
from .stage import Stage

# The answer to a change waits for commits of the meta group and of the stream, which is under load.
CHANGE_SECONDS = 10


@contextmanager
def scale(stage: Stage) -> Iterator[None]:
    counts = [count for count in range(1, min(len(stage.cluster.servers), REPLICAS_MAX) + 1) if count != stage.replicas]
    count = stage.rng.choice(counts)
    stage.note(f"num_replicas {count} and back")
    changed = [name for name in configurable(stage) if update(stage, name, {"num_replicas": count})]
    yield
    await_members(stage, changed, lambda members: len(members) == count)
    restored = [name for name in changed if update(stage, name, {"num_replicas": stage.replicas})]
    await_members(stage, restored, lambda members: len(members) == stage.replicas)


@contextmanager
def move(stage: Stage) -> Iterator[None]:
    server = stage.victim()
    stage.note("placement away from", server)
    placement = {"placement": {"tags": [server.excluding_tag]}}
    changed = [name for name in held_by(stage, server, configurable(stage)) if update(stage, name, placement)]
    yield
    await_without(stage, changed, server.name)


@contextmanager
def remove_peer(stage: Stage) -> Iterator[None]:
    server = stage.victim()
    stage.note("removal of the peer", server)
    streams = held_by(stage, server, stage.streams)
    changed = [name for name in streams if request(stage, f"STREAM.PEER.REMOVE.{name}", {"peer": server.name})]
    yield
    await_without(stage, changed, server.name)


@contextmanager
def remove_server(stage: Stage) -> Iterator[None]:
    """A server is removed, dead or alive, and an empty one with another name joins in its place."""
    server, is_dead = stage.victim(), stage.rng.random() < 0.5
    removed = server.name
    stage.note("removal of the dead" if is_dead else "removal of the running", server)
    if is_dead:
        server.kill()
    is_accepted = request(stage, "SERVER.REMOVE", {"peer": removed}, SYSTEM_LOGIN)
    if is_accepted:
        server.kill()
        server.wipe()
        server.name += "-new"
    server.start()
    yield
    if is_accepted:
        await_without(stage, stage.streams, removed)
        for _ in attempts(f"{server.name} has replaced {removed} in the meta group", stage.cluster.patience):
            if stage.cluster.meta_members() == {server.name for server in stage.cluster.servers}:
                break


def configurable(stage: Stage) -> list[str]:
    """The clients of `limits` send the whole configuration of their stream all the time, and would undo a change."""
    return [name for name in stage.streams if not name.endswith("_limits")]


def held_by(stage: Stage, server: Server, streams: list[str]) -> list[str]:
    return [name for name in streams if server in stage.cluster.holders(name)]


def update(stage: Stage, stream: str, changes: Json) -> bool:
    return request(stage, f"STREAM.UPDATE.{stream}", stage.cluster.insist(f"STREAM.INFO.{stream}")["config"] | changes)


def request(stage: Stage, call: str, body: Json, login: dict[str, str] | None = None) -> bool:
    """Whether the change may have been accepted."""
    for number, _ in enumerate(attempts(f"{call} is answered", stage.cluster.patience)):
        if answer := stage.cluster.ask(call, body, login, CHANGE_SECONDS):
            # An attempt without an answer may have removed the peer that a later one does not find.
            is_repeated_removal = number > 0 and "peer" in body and "not a member" in str(answer.get("error"))
            if "error" not in answer or is_repeated_removal:
                return True
            stage.demand(False, f"refused: {answer['error'].get('description')}")
            break
    return False


def await_without(stage: Stage, streams: list[str], server: str) -> None:
    await_members(stage, streams, lambda members: len(members) == stage.replicas and server not in members)


def await_members(stage: Stage, streams: list[str], are_wanted: Callable[[list[str]], bool]) -> None:
    for name in streams:
        for _ in attempts(f"the change of {name} is complete", stage.cluster.patience):
            group = (stage.cluster.ask(f"STREAM.INFO.{name}") or {}).get("cluster", {})
            followers = group.get("replicas", [])
            is_settled = "leader" in group and "desired" not in group and all(one["current"] for one in followers)
            if is_settled and are_wanted([group["leader"], *(one["name"] for one in followers)]):
                break
