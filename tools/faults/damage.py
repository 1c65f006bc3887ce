"""Damage to the files of a minority of the servers, which are down meanwhile.

Each fault harms a file with messages of the stream in which losses are counted, and up to two other files. Nothing here
knows the format of a store: such a file is one in which the payloads of that stream can be seen.
"""

import os
import re
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from .cluster import Server
from .stage import Stage

# Gets a file and a place in it.
Harm = Callable[[Path, int], None]


def files_of(store: Path) -> list[Path]:
    return sorted(file for file in store.rglob("*") if file.is_file() and file.stat().st_size > 0)


def message_places(stage: Stage, file: Path) -> list[int]:
    return [found.start() for found in re.finditer(f"@{stage.counted_stream} ".encode(), file.read_bytes())]


def targets(stage: Stage, server: Server, files: list[Path]) -> dict[Path, int]:
    """Some of these files, each with a place. In those with messages, that is inside one."""
    places = {file: message_places(stage, file) for file in files}
    with_messages = [file for file in files if places[file]]
    stage.demand(bool(with_messages), "no file with messages was found")
    if not with_messages:
        return {}
    chosen = [stage.rng.choice(with_messages), *stage.rng.choices(files, k=stage.rng.randrange(3))]
    found = {file: stage.rng.choice(places[file] or range(file.stat().st_size)) for file in chosen}
    stage.note(" ".join(f"{file.relative_to(server.store)}@{place}" for file, place in found.items()))
    return found


def while_down(stage: Stage, deed: str, victims: list[Server], harm: Callable[[Server], None]) -> Iterator[None]:
    for server in victims:
        server.kill()
        stage.note(deed, server)
        harm(server)
        # A power cut is not to undo it.
        server.flush_disk()
    yield
    for server in victims:
        server.start()


def in_files(stage: Stage, deed: str, harm: Harm) -> Iterator[None]:
    def harm_some(server: Server) -> None:
        for file, place in targets(stage, server, files_of(server.store)).items():
            harm(file, place)

    return while_down(stage, deed, stage.minority(), harm_some)


@contextmanager
def flip(stage: Stage) -> Iterator[None]:
    def flip_bit(file: Path, place: int) -> None:
        with file.open("r+b") as opened:
            byte = os.pread(opened.fileno(), 1, place)[0] ^ 1 << stage.rng.randrange(8)
            os.pwrite(opened.fileno(), bytes([byte]), place)

    yield from in_files(stage, "flipped bits on", flip_bit)


@contextmanager
def cut(stage: Stage) -> Iterator[None]:
    yield from in_files(stage, "files cut on", os.truncate)


@contextmanager
def missing(stage: Stage) -> Iterator[None]:
    yield from in_files(stage, "files removed on", lambda file, _: file.unlink())


@contextmanager
def wipe(stage: Stage) -> Iterator[None]:
    def remove_all(server: Server) -> None:
        stage.demand(any(message_places(stage, file) for file in files_of(server.store)), "the store had no messages")
        server.wipe()

    yield from while_down(stage, "wiped", stage.minority(), remove_all)


@contextmanager
def stale(stage: Stage) -> Iterator[None]:
    """Some files, or the whole store, are set back to what they were a moment ago."""
    victims, is_whole = stage.minority(), stage.rng.random() < 0.5

    def earlier(server: Server, file: Path) -> Path:
        return stage.cluster.folder / f"{server.name}.earlier" / file.relative_to(server.store)

    def lacks_messages(server: Server, file: Path) -> bool:
        old = earlier(server, file)
        return (message_places(stage, old) if old.exists() else []) != message_places(stage, file)

    def set_back(server: Server) -> None:
        files = files_of(server.store)
        if is_whole:
            stage.demand(any(lacks_messages(server, file) for file in files), "no message was stored meanwhile")
            server.wipe()
            shutil.copytree(earlier(server, server.store), server.store)
            return
        files = [file for file in files if earlier(server, file).exists()]
        changed = [file for file in files if earlier(server, file).read_bytes() != file.read_bytes()]
        # A file with messages is to lose some of them.
        changed = [file for file in changed if lacks_messages(server, file) or not message_places(stage, file)]
        for file in targets(stage, server, changed):
            shutil.copyfile(earlier(server, file), file)

    for server in victims:
        server.pause()
        shutil.copytree(server.store, earlier(server, server.store))
        server.resume()
    time.sleep(stage.rng.uniform(0.5, 2))
    yield from while_down(stage, "stale store on" if is_whole else "stale files on", victims, set_back)
