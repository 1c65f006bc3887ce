#!/usr/bin/env python3
"""Measures the backup and tiering against a plain download and against Leat without them: the tables of archives.md.

Needs two CPUs, nothing else running, `cargo build --release`, curl 7.75 and minio. Leat has CPU 0; the load, minio and
a proxy that delays each request share CPU 1. Stores and archives lie below TMPDIR. It takes about five minutes.
"""

import json
import os
import socket
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from cluster import HOST, Client, attempts, free_port
from shards import Leat, Options, argument_parser, head, row, running, spread

KEY_ID, KEY = "the-id-of-the-key", "the-secret-key"
DELAY_SECONDS = 0.03
DOWNLOADS = 16
STREAM_BYTES = 1 << 30
MESSAGE_BYTES = 1 << 10
LAST_PAYLOAD = b"the last message"
POLICY = 'policies: [{stream: "*", local_bytes: %d}]'
PUBLISHES = ["js pub -s 128", "js pub -s 1k", "js pub -s 1k --window 256"]


@dataclass
class Bucket:
    folder: Path
    endpoint: str

    def block(self, name: str) -> str:
        keys = f'endpoint: "{self.endpoint}", access_key_id: {KEY_ID}, secret_access_key: {KEY}'
        return f'{name} {{url: "s3://bucket/{name}", interval: 1s, {keys}}}'

    def download(self, prefix: str) -> int:
        """Fetches all objects, and gives their bytes."""
        names = (meta.parent.relative_to(self.folder) for meta in (self.folder / "bucket" / prefix).rglob("xl.meta"))
        urls = "".join(f'url = "{self.endpoint}/{name}"\noutput = "/dev/null"\n' for name in names)
        signing = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{KEY_ID}:{KEY}"]
        parallel = ["--parallel", "--parallel-immediate", "--parallel-max", str(DOWNLOADS)]
        flags = ["--no-progress-meter", "--fail", "--noproxy", "*", "-w", "%{size_download}\\n", "--config", "-"]
        command = ["taskset", "-c", "0", "curl", *signing, *parallel, *flags]
        sizes = subprocess.run(command, input=urls, text=True, check=True, stdout=subprocess.PIPE).stdout
        return sum(map(int, sizes.split()))


def relay(client: socket.socket, port: int) -> None:
    """Bytes of a client that follow an answer are a new request."""
    is_answered = threading.Event()
    is_answered.set()

    def delay() -> None:
        if is_answered.is_set():
            is_answered.clear()
            time.sleep(DELAY_SECONDS)

    def pump(source: socket.socket, target: socket.socket, before: Callable[[], None]) -> None:
        buffer = memoryview(bytearray(1 << 20))
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while count := source.recv_into(buffer):
                before()
                target.sendall(buffer[:count])
            target.shutdown(socket.SHUT_RDWR)

    with client, socket.create_connection((HOST, port)) as server:
        threading.Thread(target=pump, args=(client, server, delay), daemon=True).start()
        pump(server, client, is_answered.set)


def delaying_proxy(port: int) -> int:
    listener = socket.create_server((HOST, 0))

    def accept() -> None:
        while True:
            threading.Thread(target=relay, args=(listener.accept()[0], port), daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return int(listener.getsockname()[1])


@contextmanager
def bucket() -> Iterator[Bucket]:
    with tempfile.TemporaryDirectory(prefix="leat-archives-") as home:
        folder, port = Path(home, "s3"), free_port()
        (folder / "bucket").mkdir(parents=True)
        settings = {"ROOT_USER": KEY_ID, "ROOT_PASSWORD": KEY, "UPDATE": "off", "BROWSER": "off"}
        variables = {"PATH": os.environ["PATH"], "HOME": home} | {f"MINIO_{it}": settings[it] for it in settings}
        addresses = ["--address", f"{HOST}:{port}", "--console-address", f"{HOST}:{free_port()}"]
        command = ["minio", "server", str(folder), *addresses]
        with subprocess.Popen(command, env=variables, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
            try:
                for _ in attempts():
                    with suppress(OSError):
                        build_opener(ProxyHandler({})).open(f"http://{HOST}:{port}/minio/health/cluster").close()
                        break
                yield Bucket(folder, f"http://{HOST}:{delaying_proxy(port)}")
            finally:
                process.kill()


@contextmanager
def configured(options: Options, keys: str) -> Iterator[Leat]:
    with tempfile.NamedTemporaryFile("w") as file:
        print(f"leat {{\n{keys}\n}}", file=file, flush=True)
        with running(options, 1, f"-c {file.name}") as server:
            yield server


def ask(client: Client, call: str, body: object) -> None:
    text = json.dumps(body)
    client.socket.sendall(f"PUB $JS.API.{call} refused {len(text)}\r\n{text}\r\n".encode())
    if b'"error"' in (answer := next(line for line in client.lines if line.startswith(b"{"))):
        raise RuntimeError(answer)


def fill(server: Leat) -> None:
    """Makes the stream `S`, of messages that cannot be compressed."""
    client, count = Client(server), 4096
    ask(client, "STREAM.CREATE.S", {"name": "S"})
    for _ in range(STREAM_BYTES // MESSAGE_BYTES // count):
        messages = (b"PUB S %d\r\n%b\r\n" % (MESSAGE_BYTES, os.urandom(MESSAGE_BYTES)) for _ in range(count))
        client.socket.sendall(b"".join(messages))
        client.send("")
    client.send(f"PUB S {len(LAST_PAYLOAD)}\r\n{LAST_PAYLOAD.decode()}\r\n")


def replay(server: Leat) -> None:
    client, buffer, tail = Client(server), memoryview(bytearray(1 << 20)), b""
    ask(client, "CONSUMER.CREATE.S.reader", {"stream_name": "S", "config": {"name": "reader", "ack_policy": "none"}})
    pull = str(STREAM_BYTES // MESSAGE_BYTES + 1)
    client.socket.sendall(f"SUB in 9\r\nPUB $JS.API.CONSUMER.MSG.NEXT.S.reader in {len(pull)}\r\n{pull}\r\n".encode())
    while LAST_PAYLOAD not in tail:
        count = client.socket.recv_into(buffer)
        if count == 0:
            raise ConnectionError("the server has closed the connection")
        tail = tail[-64:] + buffer[max(0, count - 64) : count]
    ask(Client(server), "CONSUMER.DELETE.S.reader", {})


def seconds_of(work: Callable[[], object]) -> float:
    began = time.monotonic()
    work()
    return time.monotonic() - began


def beside_download(options: Options, name: str, work: Callable[[], float], download: Callable[[], int]) -> None:
    pairs = [(work(), seconds_of(download)) for _ in range(options.rounds)]
    rates = (f"{STREAM_BYTES / 1e6 / statistics.median(times):.0f}" for times in zip(*pairs, strict=True))
    row(name, *rates, spread(plain / own for own, plain in pairs))


def reading(options: Options) -> None:
    head("Work", "Leat, MB/s", "curl, MB/s", "Ratio")
    with bucket() as s3, configured(options, f"{s3.block('tiering')}\n{POLICY % (1 << 20)}") as server:
        fill(server)
        while server.page("jsz")["storage"] > 2 << 20:
            time.sleep(0.5)
        beside_download(options, "replay", lambda: seconds_of(lambda: replay(server)), lambda: s3.download("tiering"))
    with bucket() as s3:
        variables = {"AWS_ENDPOINT_URL": s3.endpoint, "AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": KEY}

        def command(*arguments: str) -> bytes:
            line = ["taskset", "-c", "0", options.leat, *arguments, "s3://bucket/backup"]
            return subprocess.run(line, env=os.environ | variables, check=True, stdout=subprocess.PIPE).stdout

        def restore() -> float:
            with running(options, 1) as target:
                return seconds_of(lambda: command("restore", "--server", target.url))

        with configured(options, s3.block("backup")) as server:
            fill(server)
            while json.loads(command("backup", "list", "--json") or "{}").get("bytes", 0) < STREAM_BYTES:
                time.sleep(0.5)
        beside_download(options, "restore", restore, lambda: s3.download("backup"))


def publishing(options: Options) -> None:
    def run(keys: str, work: str) -> dict[str, float]:
        with (
            tempfile.TemporaryDirectory(prefix="leat-archives-") as folder,
            configured(options, keys.replace("URL", f'url: "{folder}", interval: 1s')) as server,
        ):
            return server.run(work)

    head("Archive", "Work", "Rate", "CPU per message")
    for name, keys in ("backup", "backup {URL}"), ("tiering", f"tiering {{URL}}\n{POLICY % (16 << 20)}"):
        for work in PUBLISHES:
            pairs = [(run(keys, work), run("", work)) for _ in range(options.rounds)]
            ratios = (spread(own[it] / plain[it] for own, plain in pairs) for it in ("rate_per_s", "cpu_us"))
            row(name, f"`{work}`", *ratios)


def main() -> None:
    parts = {part.__name__: part for part in (reading, publishing)}
    parser = argument_parser(__doc__, rounds=3)
    parser.add_argument("--seconds", type=float, default=4, help="of a run of publishes (4)")
    parser.add_argument("--only", nargs="+", choices=parts, default=list(parts), help="what to measure")
    options = Options(**vars(parser.parse_args()))
    os.sched_setaffinity(0, {1})
    for part in options.only:
        parts[part](options)


if __name__ == "__main__":
    main()
