"""A small client of the NATS protocol."""

import contextlib
import json
import queue
import socket
import threading


class Client:
    """A connection that answers pings by itself."""

    def __init__(self, connection: socket.socket, **login: str) -> None:
        self.connection, self.sending = connection, threading.Lock()
        self.messages: queue.Queue[tuple[str, str]] = queue.Queue()
        self.send("CONNECT " + json.dumps({"verbose": False, "headers": True, "no_responders": True, **login}))
        threading.Thread(target=self.read, daemon=True).start()

    def send(self, *lines: str) -> None:
        with self.sending:
            self.connection.sendall("".join(f"{line}\r\n" for line in lines).encode())

    def publish(self, subject: str, text: str) -> None:
        self.send(f"PUB {subject} {len(text)}", text)

    def read(self) -> None:
        with contextlib.suppress(OSError), self.connection, self.connection.makefile("rb") as lines:
            for line in lines:
                verb, *words = line.decode().split()
                if verb == "PING":
                    self.send("PONG")
                elif verb in ("MSG", "HMSG"):
                    self.messages.put((words[0], lines.read(int(words[-1]) + 2).decode().strip()))

    def arrived(self) -> list[tuple[str, str]]:
        return [self.messages.get() for _ in range(self.messages.qsize())]
