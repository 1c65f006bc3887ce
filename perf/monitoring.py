#!/usr/bin/env python3
"""Measures what open live pages and scrapes of /metrics cost a server, and prints a Markdown table.

Needs two CPUs, nothing else running and `cargo build --release`. All threads of the server share CPU 0, so whatever
monitoring takes there is lost to messages; the load and the viewers have CPU 1. A viewer asks for the documents of the
page when they say so, as its scripts do. Takes about thirteen minutes.

"CPU" is the processor time of a server that is otherwise idle, with the watcher less without. It is the share of the
throughput that a busy one loses, and far less noisy than "Throughput", the ratio of `leat-bench pubsub` with the
watcher to without. "PING" is the longest round trip on the idle server, which shows a core that is held up.
"""

import json
import os
import re
import resource
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path

from cluster import HOST, Client
from shards import Leat, Options, argument_parser, ask, head, row, running, spread

COUNT = 10_000
STREAMS = 100
SCRAPE_SECONDS = 5
PAGE = ["/live/server.json", "/live/streams.json", "/live/connections.json"]
WATCHERS = {"1 page": PAGE, "5 pages": PAGE * 5, f"a scrape every {SCRAPE_SECONDS} s": ["/metrics"]}


def follow(server: Leat, path: str, stop: threading.Event) -> None:
    wait = 0.0
    while not stop.wait(wait):
        connection = HTTPConnection(HOST, server.monitor_port, timeout=15)
        connection.request("GET", path)
        response = connection.getresponse()
        body = response.read()
        connection.close()
        if response.status != 200:
            raise ConnectionError(f"{path}: status {response.status}")
        # Parsing all of it would take from the load's CPU.
        due = re.search(rb'"next_ms":(\d+)', body[:100])
        wait = max(int(due[1]) / 1000, 0.25) if due else SCRAPE_SECONDS


@contextmanager
def watched(server: Leat, paths: list[str]) -> Iterator[None]:
    stop = threading.Event()
    with ThreadPoolExecutor(max(len(paths), 1)) as pool:
        followers = [pool.submit(follow, server, path, stop) for path in paths]
        try:
            yield
        finally:
            stop.set()
        for follower in followers:
            follower.result()


def nothing(_: Leat) -> list[Client]:
    return []


def connections(server: Leat) -> list[Client]:
    return [Client(server) for _ in range(COUNT)]


def consumers(server: Leat) -> list[Client]:
    client = Client(server)
    client.send("SUB answers.0 1\r\n")
    names = [f"S{number}" for number in range(STREAMS)]
    ask([client], [(f"$JS.API.STREAM.CREATE.{name}", json.dumps({"name": name})) for name in names])
    bodies = [(name, f"C{nth}") for name in names for nth in range(COUNT // STREAMS)]
    ask(
        [client],
        [
            (f"$JS.API.CONSUMER.CREATE.{name}.{it}", json.dumps({"stream_name": name, "config": {"durable_name": it}}))
            for name, it in bodies
        ],
    )
    return [client]


def cpu_seconds(server: Leat) -> float:
    """With the threads that have ended: those of monitoring come and go."""
    user, system = Path(f"/proc/{server.pid}/stat").read_text().split()[13:15]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def idle_cpu_percent(server: Leat, paths: list[str]) -> float:
    seconds = 4 * server.options.seconds
    with watched(server, paths):
        # The first sample is taken at once, whatever it costs.
        time.sleep(0.5)
        before = cpu_seconds(server)
        time.sleep(seconds)
        return 100 * (cpu_seconds(server) - before) / seconds


def longest_ping_ms(server: Leat, paths: list[str]) -> float:
    arguments = f"ping -d {server.options.seconds}s --url {server.url} --pin 1 --json -q".split()
    with watched(server, paths):
        output = subprocess.run([server.options.bench, *arguments], check=True, stdout=subprocess.PIPE).stdout
    return float(json.loads(output)["results"][0]["runs_a"][0]["figures"]["latency_max_us"]) / 1000


def rate(server: Leat, paths: list[str]) -> float:
    with watched(server, paths):
        return server.run("pubsub")["rate_per_s"]


def measure(options: Options, fill: Callable[[Leat], list[Client]]) -> None:
    # Pings to idle clients would be noise, and nobody answers them.
    with running(options, 1, "--ping_interval 1h") as server:
        clients = fill(server)
        name = "nothing else" if fill is nothing else f"{COUNT:,} {fill.__name__}"
        # What the filling has left to do is over after the first of these.
        ping, cpu = longest_ping_ms(server, []), idle_cpu_percent(server, [])
        for watcher, paths in WATCHERS.items():
            row(
                name,
                watcher,
                f"{idle_cpu_percent(server, paths) - cpu:.2f}",
                spread(rate(server, paths) / rate(server, []) for _ in range(options.rounds)),
                f"{longest_ping_ms(server, paths):.1f}",
                f"{ping:.1f}",
            )
        for client in clients:
            client.socket.close()


def main() -> None:
    parts = {part.__name__: part for part in (nothing, connections, consumers)}
    parser = argument_parser(__doc__, rounds=3)
    parser.add_argument("--seconds", type=float, default=6, help="of a run (6); CPU time is taken over four times that")
    parser.add_argument("--only", nargs="+", choices=parts, default=list(parts), help="what the server has")
    options = Options(**vars(parser.parse_args()))
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    os.sched_setaffinity(0, {1})
    head("The server has", "Watcher", "CPU, % of a core", "Throughput", "PING, ms", "without")
    for part in options.only:
        measure(options, parts[part])


if __name__ == "__main__":
    main()
