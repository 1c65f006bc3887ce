#!/usr/bin/env python3
"""Plays random sessions on nats-server and on Leat, and compares the answers and the state after each step.

Seeds are dealt out to the places in turn. A session that differs is played twice more, slower, and at last on new
servers. If it differs each time, it is shrunk and printed as a command; if not, it is printed as unsteady.
What src/cli/manual/compatibility.md admits is counted, see comparing/known.py.

Exit code: 1 if a session differs each time, a server ends, or the manual lacks a known difference;
2 if nothing could be played; else 0.
"""

import argparse
import collections
import json
import os
import random
import shlex
import shutil
import signal
import sys
import tempfile
from pathlib import Path

from comparing import known, reference, sessions
from comparing.comparison import BRISK, CALM, PATIENT, Result, compare
from comparing.places import PLACES
from comparing.shrinking import shrink
from comparing.site import Ended, Site
from faults.machine import Missing, program

DIFFERENCES_SHOWN = 6


class Run:
    def __init__(self, options: argparse.Namespace, folder: Path) -> None:
        cores = ",".join(map(str, sorted(os.sched_getaffinity(0))[:2]))
        leat = [options.leat, "--cores", cores, "--segment_size", "4MB"]
        self.commands = [[options.nats_server], leat]
        self.options, self.folder = options, folder
        self.totals: collections.Counter[str] = collections.Counter()
        self.known: collections.Counter[str] = collections.Counter()
        self.failures: collections.Counter[str] = collections.Counter()

    def visit(self, place: str, seeds: range) -> None:
        sites = [Site(command, PLACES[place], self.folder) for command in self.commands]
        try:
            for seed in seeds:
                title = f"--place {place}" + ("" if self.options.play else f" --seed {seed} --seeds 1")
                try:
                    self.examine(sites, self.options.play or sessions.generate(seed, PLACES[place]), place, title)
                except Ended as ended:
                    print(f"ENDED {title}: {ended}", flush=True)
                    self.failures["a server has ended"] += 1
                    stop(sites)
        finally:
            stop(sites)

    def examine(self, sites: list[Site], session: list[sessions.Step], place: str, title: str) -> None:
        first = result = compare(sites, session, BRISK)
        if result.unknown:
            result = compare(sites, session, CALM)
        if result.unknown:
            stop(sites)
            result = compare(sites, session, PATIENT)
        self.totals.update(sessions=1, steps=len(result.played))
        self.known.update(entry.quote for entry in result.known)
        if result.unknown:
            self.failures[result.kind()] += 1
            print(f"DIFFERS {title}: {result.kind()}", flush=True)
            if self.failures[result.kind()] == 1:
                result = shrink(result, lambda steps: compare(sites, steps, BRISK), self.options.shrink)
            show(result)
            steps = shlex.quote(json.dumps(result.played, separators=(",", ":")))
            print(f"  tools/compare.py --place {place} --play {steps}", flush=True)
        elif first.unknown:
            self.totals["unsteady"] += 1
            print(f"unsteady {title}: {first.kind()}")
            show(first)
        self.totals["ended by a known difference"] += any(entry.diverges for entry in result.known)

    def summarise(self) -> None:
        for label, counts in (("known", self.known), ("DIFFERS", self.failures)):
            for text, count in counts.most_common():
                print(f"{count:6} {label}: {text}")
        print(*(f"{count} {what}" for what, count in self.totals.items()), f"{self.failures.total()} failed", sep=", ")


def stop(sites: list[Site]) -> None:
    for site in sites:
        site.stop()


def show(result: Result) -> None:
    for path, theirs, ours in result.unknown[:DIFFERENCES_SHOWN]:
        print(f"  {path}: nats-server {json.dumps(theirs):.300}, Leat {json.dumps(ours):.300}", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add(
        "--leat", type=program, default=str(reference.TARGET / "debug/leat"), metavar="FILE", help="(target/debug/leat)"
    )
    add("--nats-server", type=program, metavar="FILE", help="(the version that Leat follows, from PyPI)")
    add("--place", nargs="+", choices=PLACES, default=list(PLACES), help="where sessions run (all)")
    add("--seed", type=int, default=random.randrange(1_000_000), metavar="N", help="the first one (random)")
    add("--seeds", type=int, default=140, metavar="N", help="sessions in all (140)")
    add("--play", type=sessions.parse, metavar="JSON", help="a printed session instead, once in each place")
    add("--shrink", type=float, default=60, metavar="SECONDS", help="for the first session of each kind (60)")
    options = parser.parse_args()
    # So that the servers are stopped.
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    try:
        options.nats_server = options.nats_server or reference.installed()
    except Missing as missing:
        parser.error(f"installing nats-server needs {missing}")
    run = Run(options, Path(tempfile.mkdtemp(prefix="leat-compare-")))
    seeds = range(options.seed, options.seed + (len(options.place) if options.play else options.seeds))
    try:
        for index, place in enumerate(options.place):
            run.visit(place, seeds[index :: len(options.place)])
    finally:
        run.summarise()
        if run.failures:
            print(f"configurations and logs are in {run.folder}")
        else:
            shutil.rmtree(run.folder)
    for quote in (unlisted := known.unlisted()):
        print(f"NOT IN {known.MANUAL.name}, but in comparing/known.py: {quote}")
    return 1 if run.failures or unlisted else 0 if seeds else 2


if __name__ == "__main__":
    sys.exit(main())
