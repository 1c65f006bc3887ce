"""One trial: a new cluster, one round of `leat-bench verify` with one fault in it, and what came of that."""

import contextlib
import json
import select
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from .cluster import Cluster, Json, Product
from .kinds import KINDS
from .machine import Missing, Overdue
from .stage import Stage

RECOVERY_GOAL_SECONDS = 10
# What `verify` runs as its fault: it says that the load is on, and waits until this program has healed the cluster.
HANDSHAKE = "echo; read healed"
# As in `leat-bench verify`: seconds of load are then enough for cleaning, checkpoints and reads from disk.
LEAT_ARGS = "--segment_size 1MiB --cache_size 1MiB"
STATE_PAGES = ("healthz?details=true", "jsz?streams=true", "raftz", "raftz?acc=APP", "routez")


@dataclass(frozen=True)
class Settings:
    bench: str
    replicas: int
    longest_fault: float
    patience: float
    evidence: Path


@dataclass
class Outcome:
    deeds: list[str] = field(default_factory=list)
    # Why the fault does not count: it could not be dealt, or has not shown its effect.
    misses: list[str] = field(default_factory=list)
    # Why the cluster does not count as recovered.
    failures: list[str] = field(default_factory=list)
    # The first one of each workload.
    broken_promises: dict[str, str] = field(default_factory=dict)
    acknowledged: int = 0
    lost: int = 0
    recovery_seconds: float | None = None

    def is_bad(self) -> bool:
        is_slow = (self.recovery_seconds or 0) > RECOVERY_GOAL_SECONDS
        return bool(self.lost or self.broken_promises or self.failures or is_slow)

    def __str__(self) -> str:
        parts = [", ".join(self.deeds)] if self.deeds else []
        if self.acknowledged:
            parts.append(f"{self.lost} of {self.acknowledged} lost")
        if self.recovery_seconds is not None:
            parts.append(f"writes after {self.recovery_seconds:.1f} s")
        parts += [f"NOT COUNTED: {miss}" for miss in dict.fromkeys(self.misses)]
        parts += [f"BROKEN: {promise} ({workload})" for workload, promise in self.broken_promises.items()]
        parts += [f"NOT RECOVERED: {failure}" for failure in self.failures]
        return "; ".join(parts)


def run_trial(settings: Settings, product: Product, kind: str, seed: int, label: str) -> Outcome:
    """`label` names the folder that keeps the logs unless all goes well."""
    outcome = Outcome()
    with contextlib.ExitStack() as stack:
        cluster = Cluster(stack, product, settings.patience)
        try:
            cluster.start(settings.replicas + KINDS[kind].spare_servers, KINDS[kind].needs_drives)
            verify(settings, cluster, seed, outcome, lambda: deal(settings, cluster, kind, seed, outcome))
        except Missing as missing:
            outcome.misses.append(f"{missing} is missing")
        except (RuntimeError, OSError) as error:
            outcome.misses.append(str(error))
        cluster.reap()
        outcome.failures[:0] = cluster.crashes
        if outcome.is_bad() or outcome.misses:
            keep_evidence(cluster, outcome, settings.evidence / label)
    return outcome


def deal(settings: Settings, cluster: Cluster, kind: str, seed: int, outcome: Outcome) -> None:
    if KINDS[kind].needs_drives:
        # Streams in use are old enough to be on disk. A power cut is to meet recent messages, not a new cluster.
        for server in cluster.servers:
            server.flush_disk()
        time.sleep(1)
    stage = Stage(cluster, f"{kind} {seed}", settings.longest_fault)
    outcome.deeds, outcome.misses = stage.deeds, stage.misses
    with KINDS[kind].fault(stage):
        stage.hold()


def verify(settings: Settings, cluster: Cluster, seed: int, outcome: Outcome, faults: Callable[[], None]) -> None:
    """One round of `leat-bench verify`, in which `faults` is called."""
    urls = [f"nats://{server.address}:{server.client_port}" for server in cluster.servers]
    options = f"--replicas {settings.replicas} --seed {seed} --patience {settings.patience * 1000:.0f}ms --duration 1s"
    command = [settings.bench, "verify", *urls, *options.split(), "--json", "--quiet", "--fault", HANDSHAKE]
    command += ["--strict"] * cluster.product.is_leat
    # It waits several times in a row, partly with timeouts of its own.
    limit = 4 * settings.patience + 120
    errors = cluster.folder / "verify.log"
    with errors.open("w") as log:
        load = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True)
    cluster.stack.enter_context(load)
    cluster.stack.callback(load.kill)
    assert load.stdout
    if not select.select([load.stdout], [], [], limit)[0] or load.stdout.readline() != "\n":
        with contextlib.suppress(subprocess.TimeoutExpired):
            load.communicate(timeout=5)
        raise RuntimeError(f"the load has not begun: {first_line(errors)}")

    try:
        faults()
    except Overdue as overdue:
        outcome.failures.append(str(overdue))

    try:
        output = load.communicate("\n", limit)[0]
    except subprocess.TimeoutExpired:
        outcome.failures.append(f"verify has not ended within {limit:.0f} s")
        return
    (cluster.folder / "verify.json").write_text(output)
    if output:
        take_report(json.loads(output), outcome)
    if load.returncode != 0 and (first_line(errors) or not outcome.is_bad()):
        outcome.failures.append(first_line(errors) or f"verify has ended with code {load.returncode}")


def take_report(report: Json, outcome: Outcome) -> None:
    outcome.acknowledged, outcome.lost = report["workloads"]["log"]["stored"], report["lost"]
    outcome.recovery_seconds = report["longest_recovery_s"]
    outcome.broken_promises = {found["workload"]: found["promise"] for found in reversed(report["violations"])}


def first_line(file: Path) -> str:
    return file.read_text().partition("\n")[0].partition("; the last answer")[0].removeprefix("leat-bench: ")


def keep_evidence(cluster: Cluster, outcome: Outcome, folder: Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "outcome.txt").write_text(f"{outcome}\n")
    for file in cluster.folder.iterdir():
        if file.suffix in (".log", ".conf", ".json"):
            shutil.copy(file, folder)
    if not cluster.product.is_leat or not outcome.is_bad():
        return
    for server in cluster.servers:
        pages = {page: server.monitor(page, may_fail=True) for page in STATE_PAGES}
        (folder / f"{server.name}.json").write_text(json.dumps(pages, indent=1))
    for server in cluster.servers:
        server.signal(signal.SIGKILL)
        # A fault that could not be healed may have left a drive stalled.
        if server.drive:
            server.drive.resume()
    for server in cluster.servers:
        with contextlib.suppress(OSError):
            shutil.copytree(server.store, folder / f"{server.name}.store", dirs_exist_ok=True)
