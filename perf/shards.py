#!/usr/bin/env python3
"""Measures Leat against itself and against the disk, and prints the Markdown tables of shards.md.

Needs two CPUs, nothing else running, `cargo build --release`, valgrind for `copies` and fio for `large`. All shards
share CPU 0, and the load has CPU 1. Stores lie below TMPDIR. All parts take about eight minutes.
"""

import argparse
import json
import os
import re
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, build_opener

from cluster import BUILT, HOST, Client, Server, attempts, free_port

Json = dict[str, Any]
Figures = dict[str, float]

CROSSING = [
    *(f"pubsub -s {size}" for size in ("16", "128", "1k", "128k")),
    *(f"pubsub -s {size} --subjects 100" for size in ("16", "128", "1k")),
    "request",
]
SHARDS = (2, 8, 32, 64)
GROWTH = ["pubsub", "request", "request --inbox-per-request", "js pub --sync"]
ACCOUNTS = 10_000
# Work, with the bytes and the number of its messages.
COPIES = [("pubsub", 1 << 10, 50_000), ("pubsub", 128 << 10, 400), ("js pub", 128 << 10, 400)]
STREAMS = 2000
# A flag, the shards that it is tried with, and work that it bears on.
FLAGS = [
    ("--spin_us 50", 1, "request"),
    ("--io epoll", 1, "request --parallel 50"),
    ("--ring_depth 16", 1, "request --parallel 50"),
    ("--io_memory 16MiB", 1, "js pub"),
    ("--ring_slots 2", 2, "pubsub"),
    ("--ring_bytes 64KiB", 2, "pubsub -s 1k"),
    ("--ring_bytes 16MiB", 2, "pubsub -s 1k"),
    ("--commit_delay_us 500", 1, "js pub --sync --clients 64"),
    ("--segment_size 1MiB", 1, "js pub -s 4k"),
    ("--cache_size 1MiB", 1, "js read -n 300k"),
]
LARGE = {"128 KiB": 128 << 10, "1 MiB": 1 << 20}
LARGE_BYTES = 1 << 30
LARGE_BYTES_UNDER_WAY = 16 << 20


@dataclass
class Options:
    leat: str
    bench: str
    rounds: int
    seconds: float
    only: list[str]


@dataclass
class Leat(Server):
    monitor_port: int
    options: Options
    start_seconds: float = 0

    def page(self, path: str) -> Json:
        with build_opener(ProxyHandler({})).open(f"http://{HOST}:{self.monitor_port}/{path}", timeout=10) as page:
            document: Json = json.load(page)
        return document

    def counts(self, field: str) -> list[float]:
        """A counter of each shard, or the sum of that of its logs."""
        shards = self.page("varz")["leat"]["shards"]
        return [shard[field] if field in shard else sum(log[field] for log in shard["logs"]) for shard in shards]

    def wake_ups(self) -> int:
        """How often a thread has gone to sleep."""
        lines = (line for task in Path(f"/proc/{self.pid}/task").glob("*/status") for line in read_lines(task))
        return sum(int(line.split()[1]) for line in lines if line.startswith("voluntary_ctxt_switches"))

    def run(self, work: str) -> Figures:
        length = [] if " -n " in work else ["-d", f"{self.options.seconds}s", "--warmup", "100ms"]
        arguments = [*work.split(), *length, "--url", self.url, "--pid", str(self.pid), "--pin", "1", "--json", "-q"]
        before, cpu_before = self.wake_ups(), self.counts("cpu_seconds")
        output = subprocess.run([self.options.bench, *arguments], check=True, stdout=subprocess.PIPE).stdout
        result = json.loads(output)["results"][0]["runs_a"][0]
        figures: Figures = result["figures"]
        figures["cpu_us"] = figures.get("server_cpu_us_per_message") or figures["server_cpu_s_per_million"]
        figures["wake_ups"] = (self.wake_ups() - before) / result["verified"]["received"]
        cpu = differences(cpu_before, self.counts("cpu_seconds"))
        figures["busiest_us"] = figures["cpu_us"] * max(cpu) / sum(cpu)
        return figures


def differences(before: list[float], after: list[float]) -> list[float]:
    return [new - old for old, new in zip(before, after, strict=True)]


def read_lines(path: Path) -> list[str]:
    """Nothing for a thread that has just ended."""
    try:
        return path.read_text().splitlines()
    except (FileNotFoundError, ProcessLookupError):
        return []


@contextmanager
def running(options: Options, shards: int, flags: str = "", under: Sequence[str] = ()) -> Iterator[Leat]:
    with tempfile.TemporaryDirectory(prefix="leat-shards-") as store:
        port, monitor_port, began = free_port(), free_port(), time.monotonic()
        arguments = f"-a {HOST} -p {port} -m {monitor_port} -js --cores {','.join('0' * shards)} {flags}".split()
        command = ["taskset", "-c", "0", *under, options.leat, "-sd", store, *arguments]
        with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
            try:
                server = Leat(process.pid, port, monitor_port, options)
                for _ in attempts():
                    try:
                        server.page("healthz")
                    except OSError:
                        continue
                    break
                server.start_seconds = time.monotonic() - began
                yield server
            finally:
                process.terminate()


def row(*cells: object) -> None:
    print(f"| {' | '.join(map(str, cells))} |", flush=True)


def head(*cells: object) -> None:
    print()
    row(*cells)
    print("|---" * len(cells) + "|")


def spread(values: Iterable[float]) -> str:
    ordered = sorted(values)
    return f"{statistics.median(ordered):.2f} ({ordered[0]:.2f}-{ordered[-1]:.2f})"


def median(runs: Iterable[Figures], figure: str) -> float:
    return statistics.median(run[figure] for run in runs)


def ratio(pairs: list[tuple[Figures, Figures]], figure: str) -> str:
    return spread(tried[figure] / usual[figure] for tried, usual in pairs)


def in_turns(tried: Leat, usual: Leat, work: str) -> list[tuple[Figures, Figures]]:
    return [(tried.run(work), usual.run(work)) for _ in range(tried.options.rounds)]


def stored_here_and_there(server: Leat) -> list[tuple[Figures, Figures]]:
    """Runs whose publisher has landed on the other shard than its stream, beside those on the same."""
    runs: dict[bool, list[Figures]] = {False: [], True: []}
    while min(map(len, runs.values())) < server.options.rounds:
        before = [server.counts(field) for field in ("in_msgs", "written_bytes")]
        figures = server.run("js pub")
        after = [server.counts(field) for field in ("in_msgs", "written_bytes")]
        publisher, stream = (new[0] - old[0] > new[1] - old[1] for old, new in zip(before, after, strict=True))
        runs[publisher != stream].append(figures)
    return list(zip(runs[True], runs[False], strict=False))


def crossing(options: Options) -> None:
    head("Work", "CPU on one shard, µs", "Across two", "Ratio", "Ratio of the busier shard")
    with running(options, 2) as two, running(options, 1) as one:
        for work in [*CROSSING, "js pub"]:
            pairs = in_turns(two, one, work) if work in CROSSING else stored_here_and_there(two)
            across, same = (median(runs, "cpu_us") for runs in zip(*pairs, strict=True))
            row(f"`{work}`", f"{same:.3g}", f"{across:.3g}", ratio(pairs, "cpu_us"), ratio(pairs, "busiest_us"))


def growth(options: Options) -> None:
    head("Shards", *SHARDS)
    with ExitStack() as stack:
        servers = [stack.enter_context(running(options, shards)) for shards in SHARDS]
        row("first start, s", *(f"{server.start_seconds:.2f}" for server in servers))
        row("idle, MiB", *(f"{server.resident_mib():.0f}" for server in servers))
        for work in GROWTH:
            rounds = [[server.run(work) for server in servers] for _ in range(options.rounds)]
            columns = zip(*rounds, strict=True)
            cells = (f"{median(runs, 'cpu_us'):.3g} / {median(runs, 'wake_ups'):.2f}" for runs in columns)
            row(f"`{work}`: CPU in µs / wake-ups", *cells)


def accounts(options: Options) -> None:
    head("Work", f"CPU with {ACCOUNTS:,} idle accounts, to that without")
    with tempfile.NamedTemporaryFile("w") as file:
        print("accounts {", *(f"A{number} {{}}" for number in range(ACCOUNTS)), "}", sep="\n", file=file, flush=True)
        with running(options, 2, f"-c {file.name}") as many, running(options, 2) as one:
            row("`request`", ratio(in_turns(many, one, "request"), "cpu_us"))


def copied_bytes(options: Options, shards: int, work: str) -> int:
    """All that a server copies from its start to its end. Valgrind has no io_uring."""
    with tempfile.NamedTemporaryFile("r") as log:
        valgrind = ["valgrind", "--tool=dhat", "--mode=copy", f"--dhat-out-file={os.devnull}", f"--log-file={log.name}"]
        with running(options, shards, "--io epoll", valgrind) as server:
            if work:
                server.run(work)
        return int(re.findall(r"Total: +([\d,]+) bytes", log.read())[0].replace(",", ""))


def copies(options: Options) -> None:
    head("Shards", 1, *SHARDS)
    idle = {shards: copied_bytes(options, shards, "") for shards in (1, *SHARDS)}
    for kind, size, count in COPIES:
        work = f"{kind} -s {size >> 10}k"
        copied = (copied_bytes(options, shards, f"{work} -n {count}") - idle[shards] for shards in idle)
        row(f"`{work}`", *(f"{total / size / count:.2f}" for total in copied))


def ask(clients: list[Client], requests: list[tuple[str, str]]) -> None:
    """The clients take turns with 100 requests each, and wait for the answers."""
    for turn, first in enumerate(range(0, len(requests), 100)):
        number, some = turn % len(clients), requests[first : first + 100]
        text = "".join(f"PUB {subject} answers.{number} {len(body)}\r\n{body}\r\n" for subject, body in some)
        clients[number].socket.sendall(text.encode())
        answers = (line for line in clients[number].lines if line.startswith(b"{"))
        for _ in some:
            if b'"error"' in (answer := next(answers)):
                raise RuntimeError(answer)


def first_shard(options: Options) -> None:
    head("Work", "First shard, CPU in ms", "Mean of the 7 others", "All other threads")
    with running(options, 8) as server:
        clients = [Client(server) for _ in range(16)]
        for number, client in enumerate(clients):
            client.send(f"SUB answers.{number} 1\r\n")
        names = [f"S{number}" for number in range(STREAMS)]
        creations = [(f"$JS.API.STREAM.CREATE.{name}", json.dumps({"name": name})) for name in names]
        consumers = [(f"$JS.API.CONSUMER.CREATE.{it}", json.dumps({"stream_name": it, "config": {}})) for it in names]
        works: dict[str, Callable[[], object]] = {
            "`request --parallel 64`": partial(server.run, "request --parallel 64"),
            f"{STREAMS:,} streams are created": partial(ask, clients, creations),
            "50 publishes to each": partial(ask, clients, [(name, "x") for name in names] * 50),
            "5 requests for the state of each": partial(
                ask, clients, [(f"$JS.API.STREAM.INFO.{name}", "") for name in names] * 5
            ),
            "a consumer is created on each": partial(ask, clients, consumers),
        }
        for name, work in works.items():
            before = [*server.counts("cpu_seconds"), server.cpu_seconds()]
            work()
            first, *others, process = differences(before, [*server.counts("cpu_seconds"), server.cpu_seconds()])
            seconds = (first, statistics.mean(others), process - first - sum(others))
            row(name, *(f"{1000 * part:.0f}" for part in seconds))


def flags(options: Options) -> None:
    head("Flag", "Work", "Rate", "CPU per message", "Latency p50")
    for flag, shards, work in FLAGS:
        with running(options, shards, flag) as tried, running(options, shards) as usual:
            pairs = in_turns(tried, usual, work)
        latency = ratio(pairs, "latency_p50_us") if "latency_p50_us" in pairs[0][0] else ""
        row(f"`{flag}`", f"`{work}`", ratio(pairs, "rate_per_s"), ratio(pairs, "cpu_us"), latency)


def fio(file: Path, direction: str, arguments: str) -> float:
    """Bytes per second."""
    common = f"--name=disk --direct=1 --ioengine=libaio --size={LARGE_BYTES} --rw={direction} --output-format=json"
    command = ["fio", f"--filename={file}", "--group_reporting", *common.split(), *arguments.split()]
    output = subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout
    return float(json.loads(output)["jobs"][0][direction]["bw_bytes"])


def large_once(server: Leat, size: int) -> dict[str, tuple[Figures, float]]:
    """Leat's runs, each with the bytes per second of fio."""
    work = f"-s {size} -n {LARGE_BYTES // size} --window {LARGE_BYTES_UNDER_WAY // size}"
    before = [sum(server.counts(field)) for field in ("written_bytes", "commits")]
    written = server.run(f"js pub {work}")
    commit_bytes = (sum(server.counts("written_bytes")) - before[0]) / (sum(server.counts("commits")) - before[1])
    commits = f"--bs={int(commit_bytes) // 4096 * 4096} --fdatasync=1"
    with tempfile.TemporaryDirectory(prefix="leat-shards-") as folder:
        half = LARGE_BYTES // 2
        by_one = fio(Path(folder, "one"), "write", commits)
        by_two = fio(Path(folder, "two"), "write", f"{commits} --numjobs=2 --io_size={half} --offset_increment={half}")
        read = fio(Path(folder, "one"), "read", "--bs=512k --iodepth=8")
    return {
        "written": (written, by_one),
        "written; fio with two commits under way": (written, by_two),
        "read cold": (server.run(f"js read {work}"), read),
    }


def large(options: Options) -> None:
    head("Messages", "Leat, MB/s", "fio, MB/s", "Ratio", "CPU per message, µs")
    with running(options, 1, "--cache_size 64MiB") as server:
        for name, size in LARGE.items():
            rounds = [large_once(server, size) for _ in range(options.rounds)]
            for what in rounds[0]:
                runs, disk = zip(*(once[what] for once in rounds), strict=True)
                rates = (f"{rate / 1e6:.0f}" for rate in (median(runs, "rate_per_s") * size, statistics.median(disk)))
                ratios = spread(run["rate_per_s"] * size / rate for run, rate in zip(runs, disk, strict=True))
                row(f"{name}, {what}", *rates, ratios, f"{median(runs, 'cpu_us'):.0f}")


def argument_parser(description: str | None, rounds: int) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--leat", default=str(BUILT / "leat"), help="its path")
    parser.add_argument("--bench", default=str(BUILT / "leat-bench"), help="its path")
    parser.add_argument(
        "--rounds", type=int, default=rounds, choices=range(1, 100), metavar="N", help=f"of each row ({rounds})"
    )
    return parser


def main() -> None:
    parts = {part.__name__: part for part in (crossing, growth, accounts, copies, first_shard, flags, large)}
    parser = argument_parser(__doc__, rounds=5)
    parser.add_argument("--seconds", type=float, default=0.5, help="of a run (0.5)")
    parser.add_argument("--only", nargs="+", choices=parts, default=list(parts), help="what to measure")
    options = Options(**vars(parser.parse_args()))
    os.sched_setaffinity(0, {1})
    for part in options.only:
        parts[part](options)


if __name__ == "__main__":
    main()
