#!/usr/bin/env python3
"""Measures stored publishes on the volume of TMPDIR, and prints the Markdown table of volume.md.

For a slow volume that nothing else uses: a rented one, or that of tools/slow-volume.py. Needs two CPUs, 6 GiB on the
volume and `cargo build --release`. All shards share CPU 0, and the load has CPU 1. It takes about eight minutes.
"""

import json
import os
import statistics
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

import bare_disk
from shards import Options, argument_parser, head, row, running

STREAMS = 64
# A stream has the sizes of all its messages in memory under the first limit, and not under the second.
LIMITS = ["1MiB", "6MiB"]
SECTOR_BYTES = 512
# The share of the volume's bytes that messages are to have at full load.
FULL_SHARE = 0.8


@dataclass
class Load:
    name: str
    size: int
    rate: int | None


def flush_ms() -> float:
    """The median time of overwriting and flushing one block."""
    [done] = bare_disk.commits(1, 0.5, lambda _: 0, None)
    return statistics.median(commit.ended - commit.began for commit in done) * 1000


def traffic() -> tuple[float, int, int]:
    """The time, and the requests and bytes that the volume has served: reads and writes."""
    device = Path(tempfile.gettempdir()).stat().st_dev
    stat = [int(it) for it in Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()]
    return time.monotonic(), stat[0] + stat[4], (stat[2] + stat[6]) * SECTOR_BYTES


def latency_cells(p50: float, p99: float, flush: float) -> tuple[str, str]:
    return f"{p50:.1f} / {p99:.1f}", f"{p99 / flush:.1f}"


def measure_bare(writers: int, rate: int, seconds: float, is_reused: bool, flush: float) -> None:
    """Writers that share `rate` bytes a second, and commit what has come as soon as they can."""
    allocated_bytes = None if is_reused else int(2 * seconds * rate / writers)
    done = bare_disk.commits(writers, seconds, lambda passed: passed * rate / writers, allocated_bytes)
    # A message each 0.1 ms. The first two seconds have the volume's burst.
    latencies = [
        commit.ended - step / 1e4
        for own in done
        for commit in own
        if commit.since > own[0].began + 2
        for step in range(round(commit.since * 1e4), round(commit.began * 1e4))
    ]
    percentiles = statistics.quantiles(latencies, n=100)
    cells = latency_cells(percentiles[49] * 1000, percentiles[98] * 1000, flush)
    row("half, bare", writers, "reused files" if is_reused else "new files", f"{rate / 1e6:.0f}", "", "", *cells)


def measure(options: Options, shards: int, load: Load, limit: str | None, flush: float) -> None:
    work = f"js pub --streams {STREAMS} -s {load.size} -d {options.seconds}s --warmup {options.seconds}s --json -q"
    work += f" --rate {load.rate}" if load.rate else ""
    work += f" --max-bytes {limit}" if limit else ""
    with running(options, shards) as server:
        command = [options.bench, *work.split(), "--url", server.url]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as bench:
            # Within the measured window of the load, which begins when its streams are made.
            time.sleep(options.seconds * 1.25)
            before = traffic()
            time.sleep(options.seconds * 0.75)
            seconds, requests, served = (new - old for old, new in zip(before, traffic(), strict=True))
            output, _ = bench.communicate()
    if bench.returncode != 0:
        raise subprocess.CalledProcessError(bench.returncode, command)
    figures = json.loads(output)["results"][0]["runs_a"][0]["figures"]
    payload = figures["rate_per_s"] * load.size
    p50, p99 = (figures[f"latency_{it}_us"] / 1000 for it in ("p50", "p99"))
    row(
        load.name,
        shards,
        f"at {limit}" if limit else "growing",
        f"{payload / 1e6:.0f}",
        f"{100 * payload * seconds / served:.0f} %",
        f"{requests / seconds:,.0f}",
        *(latency_cells(p50, p99, flush) if load.rate else ("", "")),
    )


def main() -> None:
    parser = argument_parser(__doc__, rounds=1)
    parser.add_argument("--seconds", type=float, default=12, help="of a warm-up, and of the measurement after it (12)")
    parser.add_argument("--megabytes", type=int, default=125, metavar="N", help="what the volume takes a second (125)")
    parser.add_argument("--shards", type=int, nargs="+", default=[2, 16], metavar="N", help="(2 16)")
    parser.add_argument("--only", nargs="+", choices=["full", "half", "light"], default=["full", "half", "light"])
    arguments = vars(parser.parse_args())
    half = int(arguments.pop("megabytes") * 1e6 * FULL_SHARE / 2)
    shard_counts, options = arguments.pop("shards"), Options(**arguments)
    os.sched_setaffinity(0, {1})
    flush = flush_ms()
    print(f"A flush takes {flush:.2f} ms.")
    head("Load", "Shards", "Streams", "Payload, MB/s", "Its share", "Requests/s", "p50 / p99, ms", "p99 in flushes")
    for load in Load("full", 4096, None), Load("half", 4096, half // 4096), Load("light", 256, 5000):
        for shards in shard_counts if load.name in options.only else []:
            for limit in [None] if load.name == "light" else [None, *LIMITS]:
                for _ in range(options.rounds):
                    measure(options, shards, load, limit, flush)
            for is_reused in [False, True] if load.name == "half" else []:
                measure_bare(shards, half, options.seconds, is_reused, flush)


if __name__ == "__main__":
    main()
