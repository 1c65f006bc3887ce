#!/usr/bin/env python3
"""Rolls a cluster of three servers from one binary of Leat to another, under `leat-bench verify --strict`.

While the third server still has the old binary, each of the first two goes back to it and forward again. Each server
leads all streams once after each of its starts. The cluster version must not rise before the last server is upgraded.
Then it has to, and the old binary has to refuse the store. Streams that the old binary has filled are read from each
replica. The servers listen on 127.0.0.1 and have their stores below TMPDIR.

Exit code: 0 if all of that holds; 1 if not; 2 if the run was interrupted or could not begin.
"""

import argparse
import random
import subprocess
import sys
from pathlib import Path

from faults.cluster import Product, Server
from faults.machine import ROOT, attempts, program
from faults.row import Failed, Row, with_row
from faults.sandbox import handle_signals, interrupt
from faults.trial import LEAT_ARGS, Settings

VERSION_LINE = "JetStream cluster version is now 2"
MEGABYTES = 20


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("old", type=program, help="the binary that the cluster begins with")
    add("new", type=program, help="the one that it is upgraded to")
    add("--bench", type=program, metavar="FILE", help="(leat-bench beside the new one)")
    add("--seed", type=int, default=random.randrange(1_000_000), metavar="N", help="of the load (random)")
    add("--patience", type=float, default=40, metavar="SECONDS", help="how long each step is waited for (40)")
    add("--evidence", type=Path, default=ROOT / "target/faults", metavar="DIR", help="for logs (target/faults)")
    options = parser.parse_args()
    if not 0 <= options.seed < 1 << 31 or not 1 <= options.patience <= 1_000_000:
        parser.error(f"--seed has to be from 0 to {(1 << 31) - 1}, and --patience from 1 to 1000000")
    try:
        options.bench = options.bench or program(str(Path(options.new).with_name("leat-bench")))
    except argparse.ArgumentTypeError as error:
        parser.error(f"{error}; name one with --bench")
    return options


def upgrade(row: Row, binaries: dict[str, list[str]]) -> None:
    cluster = row.cluster
    first, second, last = cluster.servers

    def risen() -> list[Server]:
        return [server for server in cluster.servers if VERSION_LINE in server.log.read_text(errors="replace")]

    def roll(*changes: tuple[Server, str]) -> None:
        for server, binary in changes:
            row.say(f"{server.name} gets the {binary} binary")
            server.stop()
            if last.command == binaries["old"] and risen():
                raise Failed(f"the cluster version has risen while {last.name} had the old binary")
            server.command = binaries[binary]
            server.start()
            cluster.await_health()
            for stream in cluster.streams():
                cluster.make_leader(stream, server)
            row.settle()

    # The end of a round reads each replica, so both mixtures of versions are read.
    row.round(lambda: roll((first, "new"), (second, "new"), (first, "old")))
    row.round(lambda: roll((first, "new"), (second, "old"), (second, "new")))
    row.round(lambda: roll((last, "new")))
    row.check_ballast()
    for _ in attempts(f'a server logs "{VERSION_LINE}"', cluster.patience):
        if risen():
            break
    row.say(VERSION_LINE)
    row.round(lambda: refuse_return(row, risen()[0], binaries))
    row.check_ballast()


def refuse_return(row: Row, server: Server, binaries: dict[str, list[str]]) -> None:
    """The old binary ends with an error, and leaves the store fit for the new one."""
    server.stop()
    server.command = binaries["old"]
    server.start()
    assert server.process
    try:
        code = server.process.wait(row.cluster.patience)
    except subprocess.TimeoutExpired:
        raise Failed(f"the old binary runs on the store of {server.name} after the version has risen") from None
    if code <= 0:
        raise Failed(f"the old binary has ended with code {code} on the store of {server.name}, which is no refusal")
    row.say(f"the old binary refuses the store of {server.name}")
    server.process, server.command = None, binaries["new"]
    server.start()
    row.settle()


def main() -> None:
    options = parse()
    handle_signals(interrupt)
    binaries = {"old": [options.old, *LEAT_ARGS.split()], "new": [options.new, *LEAT_ARGS.split()]}
    settings = Settings(options.bench, 3, 0, options.patience, options.evidence.absolute())
    product, label = Product("Leat", binaries["old"], is_leat=True), f"upgrade-{options.seed}"
    code = with_row(settings, product, options.seed, MEGABYTES, label, lambda row: upgrade(row, binaries))
    if code == 0:
        print(f"The cluster is upgraded, and has lost nothing (seed {options.seed}).")
    sys.exit(code)


if __name__ == "__main__":
    main()
