#!/usr/bin/env python3
"""Runs two servers on a network that really fails.

Each server has a network namespace that is made for it, with a cable to the other one and no way out; the network of
this machine is not touched. Each scenario runs with a route, with gateways and with a leafnode. Afterwards the link has
to be back by itself, without a storm of connections, and each server has to know exactly what the other one wants. A
scenario for which this machine lacks something is skipped with the name of what is missing.

  both-ways   all packets are dropped, until both servers have given the link up
  to-first    only those to the server that is dialled
  to-second   only those to the server that dials
  reset       packets are answered with a reset, as some firewalls do
  lossy       one packet in ten is dropped: no message may be lost
  slow        the cable carries one megabit a second: no message may be lost
  moved       the server that is dialled gets another address, and its name follows
"""

import argparse
import concurrent.futures
import contextlib
import ctypes
import itertools
import json
import os
import pathlib
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable

from faults.client import Client
from faults.machine import ROOT, Missing, attempts, need, need_root, program, run

# A silent link is given up within some seconds.
IMPATIENT = 'ping_interval: "1s", ping_max: 2'
GATEWAYS = 'gateways: [{ name: A, url: "nats://first.test:7000" }, { name: B, url: "nats://second.test:7000" }]'
# The blocks of the two servers, and how many connections they make.
LINKS = {
    "route": (
        "cluster { name: C, port: 7000 }",
        'cluster { name: C, port: 7000, routes: ["nats://first.test:7000"] }',
        4,
    ),
    "gateway": (f"gateway {{ name: A, port: 7000, {GATEWAYS} }}", f"gateway {{ name: B, port: 7000, {GATEWAYS} }}", 2),
    "leafnode": ("leafnodes { port: 7000 }", 'leafnodes { remotes: [{ url: "nats://first.test:7000" }] }', 1),
}


class Host:
    """A namespace, the server in it, and a client of that."""

    def __init__(self, stack: contextlib.ExitStack, folder: pathlib.Path, name: str) -> None:
        self.stack, self.folder, self.name = stack, folder, name
        self.namespace, self.log = f"{folder.name}-{name}", folder / f"{name}.log"
        run("ip", "netns", "add", self.namespace, needs="the right to make network namespaces")
        stack.callback(run, "ip", "netns", "delete", self.namespace)
        self.run("ip link set lo up")

    def run(self, command: str, needs: str | None = None) -> str:
        need(command.split(maxsplit=1)[0])
        return run("ip", "netns", "exec", self.namespace, *command.split(), needs=needs)

    def start(self, program: str, settings: str) -> None:
        (self.folder / self.name).write_text(f'server_name: {self.name}, listen: "127.0.0.1:4222"\n{settings}\n')
        # The names are those of our file, for this process only.
        with_names = ["unshare", "--mount", "sh", "-c", 'mount --bind hosts /etc/hosts && exec "$@"', "sh"]
        with self.log.open("w") as log:
            command = ["ip", "netns", "exec", self.namespace, *with_names, program, "-c", self.name]
            server = self.stack.enter_context(subprocess.Popen(command, cwd=self.folder, stderr=log))
        self.stack.callback(server.kill)
        for _ in attempts(f"the {self.name} server takes clients"):
            if server.poll() is not None:
                raise RuntimeError(f"the {self.name} server has ended")
            with contextlib.suppress(ConnectionRefusedError), concurrent.futures.ThreadPoolExecutor() as thread:
                self.client = Client(thread.submit(self.connect).result())
                return

    def connect(self) -> socket.socket:
        """Moves the calling thread into the namespace."""
        with pathlib.Path("/var/run/netns", self.namespace).open("rb") as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0) != 0:
                raise OSError(ctypes.get_errno(), f"cannot enter {self.namespace}")
        return socket.create_connection(("127.0.0.1", 4222))

    def filter(self, rule: str) -> None:
        """Applies a rule to the packets of TCP that come over the cable."""
        self.run("nft add table ip fault", needs="nftables in the kernel")
        self.run("nft add chain ip fault input { type filter hook input priority 0 ; }")
        self.run(f"nft add rule ip fault input iifname cable ip protocol tcp {rule}", needs="a module of nftables")

    def dials(self) -> int:
        """Connections that were begun here."""
        lines = self.run("cat /proc/net/snmp").splitlines()
        names, values = (line.split() for line in lines if line.startswith("Tcp:"))
        return int(values[names.index("ActiveOpens")])

    def subscribe(self, subject: str) -> None:
        self.client.send(f"SUB {self.name}.{subject} {subject}")

    def await_no_interest(self, subject: str) -> None:
        reply = f"answer.{time.monotonic_ns()}"
        self.client.send(f"SUB {reply} {reply}", f"UNSUB {reply} 1")
        for _ in attempts(f"a request to {subject} has no responders"):
            self.client.send(f"PUB {subject} {reply} 0", "")
            if reply in dict(self.client.arrived()):
                return


class Pair:
    """Two hosts with a cable. All of it goes when `stack` is closed, whatever has happened."""

    def __init__(self, stack: contextlib.ExitStack, link: str, programs: list[str]) -> None:
        need_root()
        need("ip", "unshare", "mount")
        self.link, self.programs = link, programs
        self.folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="leat-partitions-")))
        self.hosts = self.first, self.second = Host(stack, self.folder, "first"), Host(stack, self.folder, "second")
        self.ways = list(itertools.permutations(self.hosts))
        cable = f"ip link add cable type veth peer name cable netns {self.second.namespace}"
        self.first.run(cable, needs="veth in the kernel")
        for number, host in enumerate(self.hosts, 1):
            host.run(f"ip address add 192.0.2.{number}/24 dev cable")
            host.run("ip link set cable up")
        self.name_first("192.0.2.1")

    def name_first(self, address: str) -> None:
        (self.folder / "hosts").write_text(f"{address} first.test\n192.0.2.2 second.test\n")

    def start(self, settings: str = "") -> None:
        for host, server, block in zip(self.hosts, self.programs, LINKS[self.link][:2], strict=True):
            host.start(server, f"{settings}\n{block}")
            host.subscribe("kept")
            host.subscribe("gone")
        self.await_flow("kept")
        self.await_flow("gone")

    def await_flow(self, name: str) -> None:
        for here, there in self.ways:
            probe = (f"{here.name}.{name}", f"probe {time.monotonic_ns()}")
            for _ in attempts(f"{probe[0]} arrives"):
                there.client.publish(*probe)
                if probe in here.client.arrived():
                    break

    def carries_everything(self) -> str:
        """In both directions, once and in order."""
        sent = [f"message {number} {os.urandom(100).hex()}" for number in range(1000)]
        for here, there in self.ways:
            for text in sent:
                there.client.publish(f"{here.name}.kept", text)
            got: list[str] = []
            for _ in attempts(f"the {here.name} server has got the last message"):
                got += [text for _, text in here.client.arrived() if text.startswith("message")]
                if sent[-1] in got:
                    break
            if got != sent:
                raise RuntimeError(f"the {len(got)} messages at the {here.name} server are not those that were sent")
        return f"{len(sent)} messages each way"

    def heals(self, mend: Callable[[], None]) -> str:
        """Waits until the link is given up, changes subscriptions on both sides, and mends the network."""
        begun, before = time.monotonic(), sum(host.dials() for host in self.hosts)
        for here, there in self.ways:
            there.await_no_interest(f"{here.name}.kept")
            here.client.send("UNSUB gone")
            here.subscribe("new")
        # Some attempts to connect are to fail.
        time.sleep(3)
        mend()
        mended = time.monotonic()
        self.await_flow("new")
        self.await_flow("kept")
        healed, dials = time.monotonic(), sum(host.dials() for host in self.hosts) - before
        # Each connection may try the name and an address that it was told, once a second.
        if dials > 2 * LINKS[self.link][2] * (healed - begun + 1):
            raise RuntimeError(f"a storm: {dials} attempts to connect in {healed - begun:.0f} s")
        self.carries_everything()
        for here, there in self.ways:
            there.await_no_interest(f"{here.name}.gone")
            here.client.send("UNSUB kept")
            there.await_no_interest(f"{here.name}.kept")
        return f"back after {healed - mended:.1f} s, {dials} attempts to connect"


def partition(pair: Pair, rule: str, *hosts: Host) -> str:
    def mend() -> None:
        for host in hosts:
            host.run("nft delete table ip fault")

    pair.start(IMPATIENT)
    for host in hosts:
        host.filter(rule)
    return pair.heals(mend)


def lossy(pair: Pair) -> str:
    pair.start()
    for host in pair.hosts:
        host.filter("numgen inc mod 10 == 0 drop")
    return pair.carries_everything()


def slow(pair: Pair) -> str:
    for host in pair.hosts:
        host.run("tc qdisc add dev cable root tbf rate 1mbit burst 4kb latency 200ms", needs="sch_tbf in the kernel")
    pair.start()
    return pair.carries_everything()


def moved(pair: Pair) -> str:
    def mend() -> None:
        pair.first.run("ip address add 192.0.2.3/24 dev cable")
        pair.name_first("192.0.2.3")

    pair.start(IMPATIENT)
    pair.first.run("ip address delete 192.0.2.1/24 dev cable")
    return pair.heals(mend)


SCENARIOS: dict[str, Callable[[Pair], str]] = {
    "both-ways": lambda pair: partition(pair, "drop", *pair.hosts),
    "to-first": lambda pair: partition(pair, "drop", pair.first),
    "to-second": lambda pair: partition(pair, "drop", pair.second),
    "reset": lambda pair: partition(pair, "reject with tcp reset", pair.first),
    "lossy": lossy,
    "slow": slow,
    "moved": moved,
}


def play(scenario: str, link: str, programs: list[str]) -> str:
    with contextlib.ExitStack() as stack:
        logs = []
        try:
            pair = Pair(stack, link, programs)
            logs = [host.log for host in pair.hosts]
            return f"passed: {SCENARIOS[scenario](pair)}"
        except Missing as missing:
            return f"skipped: {missing} is missing"
        except (RuntimeError, OSError) as error:
            return "\n".join([f"FAILED: {error}", *(log.read_text()[-3000:] for log in logs if log.exists())])


def build() -> str:
    command = ["cargo", "build", "--locked", "--bin", "leat", "--message-format=json-render-diagnostics"]
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    built = [json.loads(line).get("executable") for line in done.stdout.splitlines()]
    return str(next(filter(None, built), None) or sys.exit(f"Leat does not build: {' '.join(command)}"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenarios", nargs="*", metavar="scenario", help="which ones (all)")
    parser.add_argument("--first", type=program, help="the server that is dialled, such as nats-server (Leat)")
    parser.add_argument("--second", type=program, help="the server that dials (Leat)")
    options = parser.parse_args()
    if unknown := set(options.scenarios) - set(SCENARIOS):
        parser.error(f"{', '.join(unknown)}: not one of {', '.join(SCENARIOS)}")
    # Ends as an error does, so that no namespace stays.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by a signal"))
    programs = [options.first or build(), options.second or build()]
    failed = False
    for scenario in options.scenarios or SCENARIOS:
        with concurrent.futures.ThreadPoolExecutor() as threads:
            outcomes = {link: threads.submit(play, scenario, link, programs) for link in LINKS}
        for link, outcome in outcomes.items():
            print(f"{scenario}, {link}: {outcome.result()}", flush=True)
            failed |= outcome.result().startswith("FAILED")
    sys.exit(failed)


if __name__ == "__main__":
    main()
