"""The running servers of one place, all of one program."""

import json
import re
import shutil
import signal
import subprocess
import tempfile
import urllib.request
from pathlib import Path

from moving.servers import Document, free_ports, wait_for

from .places import LINK_PORTS, Place


class Ended(Exception):
    """A server has ended by itself."""


class Site:
    def __init__(self, command: list[str], place: Place, parent: Path) -> None:
        self.command, self.place, self.parent = command, place, parent
        self.processes: list[subprocess.Popen[bytes]] = []
        self.ports: dict[str, int] = {}

    def start(self) -> None:
        """With empty stores."""
        self.folder = Path(tempfile.mkdtemp(prefix=f"{Path(self.command[0]).name}-", dir=self.parent))
        ports = iter(free_ports(3 * LINK_PORTS))
        self.links = [f"127.0.0.1:{next(ports)}" for _ in range(LINK_PORTS)]
        self.ports = {f"s{index}": next(ports) for index in range(len(self.place.configs(self.links, {})))}
        self.monitors = {name: next(ports) for name in self.ports}
        self.configure({})
        for name in self.ports:
            with self.log(name).open("wb") as log:
                command = [*self.command, "-c", f"{self.folder / name}.conf"]
                self.processes.append(subprocess.Popen(command, stdout=log, stderr=log))
        wait_for("healthy servers", self.is_healthy)

    def stop(self) -> None:
        """Leaves configurations and logs."""
        while self.processes:
            with self.processes.pop() as process:
                process.kill()
        for name in self.ports:
            shutil.rmtree(self.folder / name, ignore_errors=True)

    def log(self, name: str) -> Path:
        return self.folder / f"{name}.log"

    def check_running(self) -> None:
        for name, process in zip(self.ports, self.processes, strict=True):
            if process.poll() is not None:
                raise Ended(f"exit code {process.returncode}, {self.log(name)}:\n{self.log(name).read_text()[-1000:]}")

    def is_healthy(self) -> bool:
        self.check_running()
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            for port in self.monitors.values():
                direct.open(f"http://127.0.0.1:{port}/healthz", timeout=5).close()
        except OSError:
            return False
        return True

    def configure(self, settings: Document) -> None:
        self.settings = settings
        for name, config in zip(self.ports, self.place.configs(self.links, settings), strict=True):
            config.update(server_name=name, host="127.0.0.1", port=self.ports[name])
            config.update(http=f"127.0.0.1:{self.monitors[name]}")
            if "jetstream" in config:
                store = {"store_dir": str(self.folder / name), "max_file_store": 1 << 30, "max_memory_store": 1 << 26}
                config["jetstream"] = config["jetstream"] | store
            (self.folder / f"{name}.conf").write_text(json.dumps(config, indent=2))

    def reload(self, settings: Document) -> list[str]:
        """Whether each server has taken them."""
        self.configure(settings)
        offsets = {name: self.log(name).stat().st_size for name in self.ports}
        for process in self.processes:
            process.send_signal(signal.SIGHUP)
        return [self.await_reload(name, offset) for name, offset in offsets.items()]

    def await_reload(self, name: str, offset: int) -> str:
        def verdict() -> re.Match[bytes] | None:
            with self.log(name).open("rb") as log:
                log.seek(offset)
                return re.search(rb"(Reloaded|Failed to reload) server configuration", log.read())

        return wait_for("a reload", verdict)[1].decode()
