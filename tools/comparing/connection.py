"""A client that keeps all that it is sent, by subscription, and can tell when nothing is under way any more."""

import collections
import itertools
import json
import select
import socket
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass

from moving.servers import PATIENCE, Document, Overdue

# One count for all connections, so that a late message is never taken for the answer to another request.
NUMBERS = itertools.count()


@dataclass
class Message:
    subject: str
    reply: str
    status: str
    headers: dict[str, str]
    data: str


def parse_headers(block: str) -> tuple[str, dict[str, str]]:
    """The status, and the fields."""
    first, *lines = block.split("\r\n")
    fields = (line.partition(":") for line in lines if line)
    return first.removeprefix("NATS/1.0").strip(), {name: value.strip() for name, _, value in fields}


class Connection:
    def __init__(self, port: int, login: Document) -> None:
        self.port, self.socket = port, socket.create_connection(("127.0.0.1", port), PATIENCE)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.unread, self.pings, self.inbox = "", 0, f"_INBOX.{next(NUMBERS)}"
        self.mail: dict[str, list[Message]] = collections.defaultdict(list)
        self.errors: list[str] = []
        self.send("CONNECT " + json.dumps({"verbose": False, "headers": True, "no_responders": True} | login))
        self.send(f"SUB {self.inbox}.* replies")

    def send(self, line: str) -> None:
        self.socket.sendall(f"{line}\r\n".encode())

    def publish(self, subject: str, data: str = "", headers: Document | None = None, reply: str = "") -> None:
        if headers:
            block = "NATS/1.0\r\n" + "".join(f"{name}: {value}\r\n" for name, value in headers.items()) + "\r\n"
            self.send(f"HPUB {subject} {reply} {len(block)} {len(block + data)}\r\n{block}{data}")
        else:
            self.send(f"PUB {subject} {reply} {len(data)}\r\n{data}")

    def request(self, subject: str, data: str = "", headers: Document | None = None) -> str:
        """Returns the key of its answers in `mail`."""
        reply = f"{self.inbox}.{next(NUMBERS)}"
        self.publish(subject, data, headers, reply)
        return reply

    def listen(self) -> str:
        """Subscribes to a new subject, which is also its sid."""
        subject = f"_INBOX.{next(NUMBERS)}"
        self.send(f"SUB {subject} {subject}")
        return subject

    def take(self, key: str, seconds: float) -> Message | None:
        return self.mail[key].pop(0) if self.read_until(lambda: bool(self.mail[key]), seconds) else None

    def ping(self) -> None:
        self.pings += 1
        self.send("PING")

    def await_pong(self) -> None:
        if not self.read_until(lambda: not self.pings, PATIENCE):
            raise Overdue("a PONG")

    def read_until(self, condition: Callable[[], bool], seconds: float) -> bool:
        deadline = time.monotonic() + seconds
        while not condition():
            if not select.select([self.socket], [], [], max(0, deadline - time.monotonic()))[0]:
                return False
            if not (received := self.socket.recv(1 << 16)):
                raise ConnectionResetError(f"the connection was closed after {self.errors}")
            self.unread += received.decode("latin-1")
            self.parse()
        return True

    def parse(self) -> None:
        while "\r\n" in self.unread:
            line, rest = self.unread.split("\r\n", 1)
            verb, *words = line.split()
            if verb in ("MSG", "HMSG"):
                size = int(words.pop())
                if len(rest) < size + 2:
                    return
                head = int(words.pop()) if verb == "HMSG" else 0
                subject, sid, *reply = words
                message = Message(subject, "".join(reply), *parse_headers(rest[:head]), rest[head:size])
                self.mail[subject if sid == "replies" else sid].append(message)
                rest = rest[size + 2 :]
            elif verb == "PING":
                self.send("PONG")
            elif verb == "PONG":
                self.pings -= 1
            elif verb == "-ERR":
                self.errors.append(line)
            self.unread = rest


def flush(connections: Collection[Connection]) -> None:
    for connection in connections:
        connection.ping()
    for connection in connections:
        connection.await_pong()


def settle(connections: Collection[Connection]) -> None:
    """Returns when each has got what the others have sent, and their servers know of each other's subscriptions."""
    flush(connections)
    one_per_server = {connection.port: connection for connection in connections}.values()
    if pairs := list(itertools.permutations(one_per_server, 2)):
        pass_markers(pairs)
    if len(connections) > len(one_per_server):
        flush(connections)


def pass_markers(pairs: list[tuple[Connection, Connection]]) -> None:
    """A message for a new subscription arrives behind the earlier messages and subscriptions on its way."""
    markers = {receiver.listen(): (sender, receiver) for sender, receiver in pairs}
    flush({receiver for _, receiver in pairs})
    seconds = 0.001
    while markers:
        if (seconds := seconds * 1.5) > PATIENCE / 4:
            raise Overdue("a message from one server to another")
        for marker, (sender, _) in markers.items():
            sender.publish(marker)
        for marker, (_, receiver) in list(markers.items()):
            if receiver.take(marker, seconds / len(markers)):
                receiver.send(f"UNSUB {marker}")
                del markers[marker]
