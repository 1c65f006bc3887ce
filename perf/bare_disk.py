"""Commits as a log does, and nothing else: what a disk allows any program that flushes before it acknowledges."""

import mmap
import os
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from typing import BinaryIO

BLOCK_BYTES = 4096
FILE_BYTES = 16 << 20


@dataclass
class Commit:
    """It has what came from `since` until `began`."""

    since: float
    began: float
    ended: float


def open_direct(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_DIRECT)


def write(file: BinaryIO, seconds: float, size: Callable[[float], float], is_reused: bool) -> list[Commit]:
    data = memoryview(mmap.mmap(-1, FILE_BYTES))
    data[:] = os.urandom(FILE_BYTES)
    done: list[Commit] = []
    offset, since = 0, time.monotonic()
    end = since + seconds
    while (began := time.monotonic()) < end:
        length = min(FILE_BYTES, (int(size(began - since)) // BLOCK_BYTES + 1) * BLOCK_BYTES)
        if is_reused and offset + length > FILE_BYTES:
            offset = 0
        offset += os.pwrite(file.fileno(), data[:length], offset)
        os.fdatasync(file.fileno())
        done.append(Commit(since, began, time.monotonic()))
        since = began
    return done


def commits(
    writers: int, seconds: float, size: Callable[[float], float], allocated_bytes: int | None
) -> list[list[Commit]]:
    """Each writer has one commit in flight, whose `size` may depend on the time since the one before began.

    Its file has `allocated_bytes` that were never written; or with None, it overwrites one file again and again.
    """
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="leat-disk-"))
        files = [stack.enter_context(open(f"{folder}/{nth}", "wb", 0, opener=open_direct)) for nth in range(writers)]
        for file in files:
            if allocated_bytes is None:
                os.pwrite(file.fileno(), mmap.mmap(-1, FILE_BYTES), 0)
            else:
                os.posix_fallocate(file.fileno(), 0, allocated_bytes)
            os.fsync(file.fileno())
        with ThreadPoolExecutor(writers) as pool:
            return list(pool.map(lambda file: write(file, seconds, size, allocated_bytes is None), files))
