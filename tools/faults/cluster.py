"""Servers that form a JetStream cluster, each with a disk of its own, and a network namespace or ports of 127.0.0.1."""

import contextlib
import itertools
import json
import queue
import secrets
import shutil
import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from http.client import HTTPException
from pathlib import Path
from signal import Signals
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

from .client import Client
from .disks import Disks, NbdDisk
from .machine import Overdue, attempts, run, wait_for

Json = dict[str, Any]

CLIENT_PORT, ROUTE_PORT, MONITOR_PORT = 4222, 6222, 8222
ANSWER_SECONDS = 2
REPLICAS_MAX = 5
UNAVAILABLE = 10008
SYSTEM_LOGIN = {"user": "system", "pass": "system"}
ACCOUNTS = """accounts {
  APP { jetstream: enabled, users: [{ user: app, password: app }] }
  SYS { users: [{ user: system, password: system }] }
}
system_account: SYS
no_auth_user: app
"""


@dataclass(frozen=True)
class Product:
    """A server program with its settings."""

    title: str
    command: list[str]
    jetstream: str = ""
    # It is held to the strict level of `leat-bench verify`, and its failures decide the exit code.
    is_leat: bool = False


def address_of(number: int) -> str:
    return f"192.0.2.{number + 1}"


def new_inbox() -> str:
    return f"_INBOX.faults.{secrets.token_hex(8)}"


class Server:
    def __init__(self, cluster: "Cluster", number: int, has_drive: bool) -> None:
        self.cluster, self.number, self.name, self.address = cluster, number, f"n{number}", address_of(number)
        self.log, self.namespace = cluster.folder / f"{self.name}.log", cluster.folder / f"{self.name}.net"
        # Placement with this tag excludes this server: all others have it.
        self.excluding_tag = f"not-{number}"
        self.process: subprocess.Popen[bytes] | None = None
        # What `start` runs; an upgrade changes it.
        self.command = cluster.product.command
        self.client_port, self.route_port, self.monitor_port = CLIENT_PORT, ROUTE_PORT, MONITOR_PORT
        if cluster.is_local:
            self.address = "127.0.0.1"
            self.client_port, self.route_port, self.monitor_port = (self.reserve_port() for _ in range(3))
        else:
            self.plug_in()
        disks = cluster.stack.enter_context(Disks())
        self.drive = NbdDisk(disks, ["cache"], ["cache=writeback"]) if has_drive else None
        if self.drive:
            self.drive.make_file_system()
        self.disk = self.drive.mount() if self.drive else disks.folder
        self.store = self.disk / "store"
        cluster.stack.callback(self.switch_off)

    def reserve_port(self) -> int:
        """A socket that is bound without listening keeps others off the port while the server is down."""
        holder = self.cluster.stack.enter_context(socket.socket())
        holder.bind((self.address, 0))
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        return int(holder.getsockname()[1])

    def plug_in(self) -> None:
        self.namespace.touch()
        run("unshare", f"--net={self.namespace}", "true", needs="the right to make network namespaces")
        self.cluster.stack.callback(run, "umount", self.namespace)
        cable = f"ip link add {self.name} up master switch type veth peer name cable netns".split()
        run(*cable, self.namespace, needs="veth in the kernel")
        self.cluster.stack.callback(run, "ip", "link", "delete", self.name)
        for command in f"address add {self.address}/24 dev cable", "link set cable up", "link set lo up":
            self.run("ip", *command.split())

    def run(self, *command: str, needs: str | None = None) -> str:
        # `ip netns exec` would copy all mounts, and so keep the disks of other servers in use.
        return run("nsenter", f"--net={self.namespace}", *command, needs=needs)

    def start(self) -> None:
        """Starts it unless it runs, and does not wait."""
        if self.process:
            return
        others = [server for server in self.cluster.servers if server is not self]
        routes = [f"nats://{server.address}:{server.route_port}" for server in self.cluster.servers]
        file = self.log.with_suffix(".conf")
        file.write_text(
            f"server_name: {self.name}\nserver_tags: {json.dumps([server.excluding_tag for server in others])}\n"
            f'listen: "{self.address}:{self.client_port}"\nhttp: "{self.address}:{self.monitor_port}"\n'
            f'cluster {{ name: C, listen: "{self.address}:{self.route_port}", routes: {json.dumps(routes)} }}\n'
            f'jetstream {{\n  store_dir: "{self.store}"\n  {self.cluster.product.jetstream}\n}}\n{ACCOUNTS}'
        )
        entry = [] if self.cluster.is_local else ["nsenter", f"--net={self.namespace}"]
        command = [*entry, *self.command, "-c", str(file)]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def signal(self, number: Signals) -> None:
        if self.process:
            self.process.send_signal(number)

    def await_end(self) -> None:
        """After SIGKILL. A server that has ended in another way has crashed."""
        if self.process:
            if (code := self.process.wait()) != -signal.SIGKILL:
                self.cluster.crashes.append(f"{self.name} has ended by itself with code {code}")
            self.process = None

    def kill(self) -> None:
        self.signal(signal.SIGKILL)
        self.await_end()

    def stop(self, number: Signals = Signals.SIGTERM) -> None:
        """Lets it end in order, which it may have done already in lame duck mode."""
        assert self.process
        self.process.send_signal(number)
        try:
            code = self.process.wait(self.cluster.patience)
        except subprocess.TimeoutExpired:
            raise Overdue(f"waited in vain until {self.name} ends after {number.name}") from None
        self.process = None
        if code != 0:
            raise RuntimeError(f"{self.name} has ended with code {code} after {number.name}")

    def switch_off(self) -> None:
        """The process ends, and the drive loses what was not flushed."""
        self.signal(signal.SIGKILL)
        # A process that waits for a stalled drive ends only when that fails.
        if self.drive:
            self.drive.cut()
        self.await_end()

    def need_drive(self) -> NbdDisk:
        assert self.drive, "a kind of fault that needs drives has to say so"
        return self.drive

    def flush_disk(self) -> None:
        if self.drive:
            run("sync", "--file-system", self.disk)

    def wipe(self) -> None:
        shutil.rmtree(self.store)

    def threads(self) -> list[Path]:
        return list(Path(f"/proc/{self.process.pid}/task").iterdir()) if self.process else []

    def pause(self) -> None:
        def is_stopped() -> bool:
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                states = [(thread / "stat").read_text().rpartition(") ")[2][0] for thread in self.threads()]
                return set(states) == {"T"}
            return False

        self.signal(signal.SIGSTOP)
        wait_for(f"all threads of {self.name} stand still", is_stopped)

    def resume(self) -> None:
        self.signal(signal.SIGCONT)

    def monitor(self, path: str, may_fail: bool = False) -> Json | None:
        """A page with the status 200, or with any if it `may_fail`."""
        url = f"http://{self.address}:{self.monitor_port}/{path}"
        with contextlib.suppress(OSError, HTTPException, json.JSONDecodeError):
            try:
                with build_opener(ProxyHandler({})).open(url, timeout=ANSWER_SECONDS) as page:
                    return dict(json.load(page))
            except HTTPError as failure:
                return dict(json.load(failure)) if may_fail else None
        return None

    @contextlib.contextmanager
    def connect(self, login: dict[str, str]) -> Iterator[Client]:
        with socket.create_connection((self.address, self.client_port), ANSWER_SECONDS) as connection:
            connection.settimeout(self.cluster.patience)
            try:
                yield Client(connection.dup(), **login)
            finally:
                connection.shutdown(socket.SHUT_RDWR)

    def ask(self, call: str, body: Json | None, login: dict[str, str], seconds: float) -> Json | None:
        """The answer of the JetStream API, unless it leaves the outcome open."""
        text = json.dumps(body) if body else ""
        with contextlib.suppress(OSError, queue.Empty, json.JSONDecodeError), self.connect(login) as client:
            inbox = new_inbox()
            client.send(f"SUB {inbox} 1", f"PUB $JS.API.{call} {inbox} {len(text)}", text)
            answer = dict(json.loads(client.messages.get(timeout=seconds)[1]))
            return None if answer.get("error", {}).get("err_code") == UNAVAILABLE else answer
        return None


class Cluster:
    """Healthy servers with empty stores. All of it goes when `stack` is closed.

    They are on one switch with this process, or on 127.0.0.1 if it `is_local`, which needs no root.
    """

    def __init__(self, stack: contextlib.ExitStack, product: Product, patience: float, is_local: bool = False) -> None:
        self.stack, self.product, self.patience, self.is_local = stack, product, patience, is_local
        self.numbers = itertools.count()
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.servers: list[Server] = []
        self.crashes: list[str] = []
        self.requests = itertools.count()

    def add_switch(self) -> None:
        # A bridge would otherwise change its address with its ports.
        switch = ["ip", "link", "add", "switch", "up", "address", "02:00:00:00:00:01", "type", "bridge"]
        run(*switch, needs="bridges in the kernel")
        self.stack.callback(run, "ip", "link", "delete", "switch")
        run("ip", "address", "add", "192.0.2.254/24", "dev", "switch")

    def add_server(self, has_drive: bool = False) -> Server:
        """It is not started yet."""
        self.servers.append(Server(self, next(self.numbers), has_drive))
        return self.servers[-1]

    def start(self, size: int, has_drives: bool = False) -> None:
        if not self.is_local:
            self.add_switch()
        for _ in range(size):
            self.add_server(has_drives)
        for server in self.servers:
            server.start()
        self.await_health()
        # A meta leader places nothing on servers that have not reported to it yet.
        self.insist("STREAM.CREATE.READY", {"name": "READY", "num_replicas": min(size, REPLICAS_MAX)})
        self.insist("STREAM.DELETE.READY")

    def await_health(self) -> None:
        """What an operator waits for before the next step."""
        names, lacking = {server.name for server in self.servers}, ""
        try:
            for _ in attempts("the cluster is healthy", self.patience):
                self.ensure_running()
                if sick := [server.name for server in self.servers if not server.monitor("healthz")]:
                    lacking = f"/healthz fails on {','.join(sick)}"
                elif (members := self.meta_members()) != names:
                    lacking = f"the meta group has {','.join(sorted(members)) or 'no leader'}"
                else:
                    return
        except Overdue as overdue:
            raise Overdue(f"{overdue}: {lacking}") from None

    def ensure_running(self) -> None:
        self.reap()
        if self.crashes:
            raise RuntimeError(self.crashes[0])

    def reap(self) -> None:
        """Notes the servers that have ended by themselves."""
        for server in self.servers:
            if server.process and (code := server.process.poll()) is not None:
                self.crashes.append(f"{server.name} has ended by itself with code {code}")
                server.process = None

    def meta_members(self) -> set[str]:
        """The servers of the meta group as its leader knows them; none without a leader."""
        for server in self.servers:
            group = (server.monitor("jsz") or {}).get("meta_cluster", {})
            if group.get("leader") == server.name:
                return {server.name, *(replica["name"] for replica in group.get("replicas", []))}
        return set()

    def ask(
        self, call: str, body: Json | None = None, login: dict[str, str] | None = None, seconds: float = ANSWER_SECONDS
    ) -> Json | None:
        """One attempt, through each running server in turn."""
        running = [server for server in self.servers if server.process]
        return running[next(self.requests) % len(running)].ask(call, body, login or {}, seconds) if running else None

    def insist(self, call: str, body: Json | None = None) -> Json:
        for _ in attempts(f"{call} succeeds", self.patience):
            if (answer := self.ask(call, body)) and "error" not in answer:
                break
        assert answer
        return answer

    def streams(self) -> list[str]:
        return sorted(self.insist("STREAM.NAMES")["streams"])

    def make_leader(self, stream: str, server: Server) -> None:
        for _ in attempts(f"{server.name} leads {stream}", self.patience):
            if self.holders(stream)[0] is server:
                break
            self.ask(f"STREAM.LEADER.STEPDOWN.{stream}", {"placement": {"preferred": server.name}})

    def holders(self, stream: str) -> list[Server]:
        """The servers with a replica, the leader first."""
        for _ in attempts(f"{stream} has a leader", self.patience):
            if (group := self.insist(f"STREAM.INFO.{stream}")["cluster"]).get("leader"):
                break
        names = [group["leader"], *(replica["name"] for replica in group.get("replicas", []))]
        return [server for name in names for server in self.servers if server.name == name]
