"""Servers that keep their ports and directories while their program changes, and a client that waits for answers."""

import contextlib
import hashlib
import itertools
import json
import random
import signal
import socket
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

Document = dict[str, Any]
T = TypeVar("T")
PATIENCE = 60.0


class Overdue(Exception):
    """Something has not happened in time."""


def wait_for(what: str, probe: Callable[[], T | None], seconds: float = PATIENCE) -> T:
    end = time.monotonic() + seconds
    while not (found := probe()):
        if time.monotonic() > end:
            raise Overdue(what)
        time.sleep(0.05)
    return found


def free_ports(count: int) -> list[int]:
    """Below those that the kernel hands out, so that they stay free while their server is down."""
    ports: set[int] = set()
    while len(ports) < count:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", random.randrange(12000, 30000))) as bound:
            ports.add(bound.getsockname()[1])
    return list(ports)


class Server:
    def __init__(self, folder: Path, name: str, ports: list[int], routes: list[int], jetstream: str) -> None:
        self.name, self.store, self.log = name, folder / name, folder / f"{name}.log"
        self.config, (self.port, self.http, route) = folder / f"{name}.conf", ports
        self.process: subprocess.Popen[bytes] | None = None
        urls = json.dumps([f"nats://127.0.0.1:{port}" for port in routes])
        self.config.write_text(
            f'server_name: {name}\nlisten: "127.0.0.1:{self.port}"\nhttp: "127.0.0.1:{self.http}"\n'
            f'cluster {{ name: C, listen: "127.0.0.1:{route}", routes: {urls} }}\n'
            f'jetstream {{ store_dir: "{self.store}"\n{jetstream} }}\n'
        )

    def start(self, program: str) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([program, "-c", self.config], stdout=log, stderr=log)

    def has_ended(self) -> bool:
        return not self.process or self.process.poll() is not None

    def health(self) -> str:
        """`ok`, or what it says instead."""
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.http}/healthz", timeout=5):
                return "ok"
        except urllib.error.HTTPError as error:
            return error.read().decode()
        except OSError:
            return "down"

    def page(self, name: str) -> Document:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.http}/{name}", timeout=5) as answer:
            return dict(json.load(answer))

    def old_files(self) -> dict[Path, bytes]:
        files = (path for path in (self.store / "jetstream").rglob("*") if path.is_file())
        return {path: hashlib.sha256(path.read_bytes()).digest() for path in files}


def end(servers: list[Server], how: signal.Signals) -> None:
    """All at once."""
    processes = [server.process for server in servers if server.process]
    for process in processes:
        process.send_signal(how)
    for process in processes:
        process.wait()
    for server in servers:
        server.process = None


def await_health(servers: list[Server]) -> None:
    try:
        wait_for("health", lambda: all(server.health() == "ok" for server in servers))
    except Overdue:
        raise Overdue(f"health: {[server.health() for server in servers]}") from None


@dataclass
class Message:
    reply: str
    is_status: bool
    data: bytes


class Client:
    def __init__(self, server: Server) -> None:
        self.connection = socket.create_connection(("127.0.0.1", server.port))
        self.connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.received, self.sids, self.inbox = b"", itertools.count(), f"_INBOX.{random.getrandbits(64)}"
        self.connection.sendall(b'CONNECT {"verbose":false,"headers":true,"no_responders":true}\r\n')

    def answers(self, subject: str, text: str, headers: str = "", seconds: float = 1) -> Iterator[Message]:
        """Those that come within that time."""
        sid, head = str(next(self.sids)), f"NATS/1.0\r\n{headers}\r\n" if headers else ""
        verb, sizes = ("HPUB", f"{len(head)} {len(head + text)}") if head else ("PUB", len(text))
        reply, end = f"{self.inbox}.{sid}", time.monotonic() + seconds
        self.connection.sendall(f"SUB {reply} {sid}\r\n{verb} {subject} {reply} {sizes}\r\n{head}{text}\r\n".encode())
        while (left := end - time.monotonic()) > 0:
            line, separator, rest = self.received.partition(b"\r\n")
            words = line.decode().split() if separator else [""]
            size = int(words[-1]) + 2 if words[0] in ("MSG", "HMSG") else 0
            if not separator or len(rest) < size:
                self.connection.settimeout(left)
                with contextlib.suppress(TimeoutError):
                    if not (more := self.connection.recv(1 << 16)):
                        raise ConnectionResetError
                    self.received += more
                continue
            self.received = rest[size:]
            if words[0] == "PING":
                self.connection.sendall(b"PONG\r\n")
            elif size and words[2] == sid:
                head_size = int(words[-2]) if words[0] == "HMSG" else 0
                yield Message(words[3], bool(head_size) and rest.startswith(b"NATS/1.0 "), rest[head_size : size - 2])

    def ask(self, subject: str, text: str = "", headers: str = "", seconds: float = 1) -> Document | None:
        """`None` if nobody answers, or JetStream is unavailable for now."""
        message = next(self.answers(subject, text, headers, seconds), None)
        if not message or message.is_status:
            return None
        answer: Document = json.loads(message.data or b'{"success": true}')
        return None if answer.get("error", {}).get("err_code") in (10008, 10118, 10158) else answer

    def insist(self, subject: str, text: str = "", headers: str = "") -> Document:
        return wait_for(f"an answer to {subject}", lambda: self.ask(subject, text, headers, 2), PATIENCE / 2)

    def api(self, call: str, **request: object) -> Document:
        return self.insist(f"$JS.API.{call}", json.dumps(request) if request else "")

    def fetch(self, stream: str, consumer: str, count: int) -> list[tuple[int, str]]:
        """The numbers of messages, and the subjects by which they are acknowledged."""
        request = json.dumps({"batch": count, "no_wait": True})
        answers = itertools.islice(self.answers(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}", request), count)
        messages = itertools.takewhile(lambda message: not message.is_status, answers)
        return [(int(message.reply.split(".")[-4]), message.reply) for message in messages]
