"""What an operator does to a cluster that runs for long. Each step leaves all its servers running.

Between two steps, and two servers of a rolling restart, the operator waits for `/healthz` and for nothing else.
"""

import shutil
import signal
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from . import membership
from .cluster import SYSTEM_LOGIN, Cluster, Server
from .machine import attempts, run, wait_for
from .stage import Stage

LAME_DUCK_ARGS = ["--lame_duck_grace_period", "100ms", "--lame_duck_duration", "30s"]
# Beyond the replicas of a stream.
SPARE_SERVERS_MAX = 2


@dataclass(frozen=True)
class Step:
    take: Callable[[Stage], None]
    # How often it is among 50 steps. Those after which whole replicas are copied are rare, since they take longest.
    share: int


def linger(stage: Stage) -> None:
    """Sometimes too short for an election, and sometimes long enough to fall behind."""
    time.sleep(stage.rng.uniform(0, 1.5))


def restart(stage: Stage, deed: str, end: Callable[[Server], None]) -> None:
    server = stage.rng.choice(stage.cluster.servers)
    stage.note(deed, server)
    end(server)
    linger(stage)
    server.start()


def rolling_restart(stage: Stage) -> None:
    servers = stage.rng.sample(stage.cluster.servers, len(stage.cluster.servers))
    stage.note("rolling restart of", *servers)
    for server in servers:
        stage.cluster.await_health()
        server.stop()
        server.start()


def lame_duck(stage: Stage) -> None:
    """The mode would take half a minute to close all clients. SIGINT cuts it short, once it has begun with that."""

    def leave(server: Server) -> None:
        server.signal(signal.SIGUSR2)
        wait_for(f"{server.name} takes no more clients", lambda: not server.monitor("healthz?js-enabled-only=true"))
        time.sleep(stage.rng.uniform(0.2, 1))
        server.stop(signal.SIGINT)

    restart(stage, "lame duck mode of", leave)


def kill(stage: Stage) -> None:
    restart(stage, "kill of", Server.kill)


def pause(stage: Stage) -> None:
    server = stage.victim()
    stage.note("pause of", server)
    server.pause()
    linger(stage)
    server.resume()


def new_disk(stage: Stage) -> None:
    server = stage.victim()
    stage.note("empty disk for", server)
    stop_or_kill(stage, server)
    server.wipe()
    server.start()


def set_back(stage: Stage) -> None:
    """In turn to a copy that is a second old, and to one from the last such step, with all that has happened since."""
    older = [server for server in stage.cluster.servers if copy_of(server).exists()]
    server = older[0] if older else stage.victim()
    stage.note("volume of an earlier step on" if older else "volume of a moment ago on", server)
    if not older:
        copy_volume(server)
        time.sleep(1)
    stop_or_kill(stage, server)
    server.wipe()
    copy_of(server).rename(server.store)
    server.start()
    if not older:
        stage.cluster.await_health()
        copy_volume(stage.rng.choice(stage.cluster.servers))


def copy_of(server: Server) -> Path:
    return server.disk / "earlier"


def copy_volume(server: Server) -> None:
    """As a snapshot, which has all files of one moment."""
    server.pause()
    run("cp", "--archive", "--reflink=auto", server.store, copy_of(server))
    server.resume()


def scale(stage: Stage) -> None:
    stream = stage.rng.choice(membership.configurable(stage))
    stage.note(stream)
    stage.streams = [stream]
    with membership.scale(stage):
        pass


def add_server(stage: Stage) -> None:
    """It gets replicas from the streams of later rounds, and from the next removal."""
    if len(stage.cluster.servers) >= stage.replicas + SPARE_SERVERS_MAX:
        remove_server(stage)
        stage.cluster.await_health()
    server = stage.cluster.add_server()
    stage.note("addition of", server)
    server.start()


def remove_server(stage: Stage) -> None:
    cluster = stage.cluster
    if len(cluster.servers) <= stage.replicas:
        add_server(stage)
        cluster.await_health()
    server, is_dead = stage.victim(), stage.rng.random() < 0.5
    stage.note("removal of the dead" if is_dead else "removal of the running", server)
    if is_dead:
        server.kill()
    if not membership.request(stage, "SERVER.REMOVE", {"peer": server.name}, SYSTEM_LOGIN):
        server.start()
        return
    await_departure(cluster, server)
    if not is_dead:
        server.stop()
    cluster.servers.remove(server)
    shutil.rmtree(copy_of(server), ignore_errors=True)
    server.wipe()
    membership.await_without(stage, stage.streams, server.name)


def await_departure(cluster: Cluster, server: Server) -> None:
    for _ in attempts(f"the meta group no longer lists {server.name}", cluster.patience):
        if (members := cluster.meta_members()) and server.name not in members:
            break


def step_down(stage: Stage) -> None:
    stage.note("step-down of all leaders")
    answers = [stage.cluster.ask(f"STREAM.LEADER.STEPDOWN.{name}") for name in stage.streams]
    answers.append(stage.cluster.ask("META.LEADER.STEPDOWN", None, SYSTEM_LOGIN))
    stage.demand(any(answer and answer.get("success") for answer in answers), "no leader has stepped down")


def stop_or_kill(stage: Stage, server: Server) -> None:
    stage.rng.choice([server.stop, server.kill])()


STEPS = {
    "rolling-restart": Step(rolling_restart, 4),
    "lame-duck": Step(lame_duck, 9),
    "kill": Step(kill, 9),
    "pause": Step(pause, 6),
    "step-down": Step(step_down, 12),
    "scale": Step(scale, 4),
    "set-back": Step(set_back, 3),
    "wipe": Step(new_disk, 1),
    "add-server": Step(add_server, 1),
    "remove-server": Step(remove_server, 1),
}
