"""Jumps of the calendar clock of one process.

Time namespaces do not cover that clock, and a preloaded library does not reach a static program such as nats-server.
Programs in Rust and in Go both read it through `clock_gettime` of the vDSO. So the server's own copy of that page gets
a jump to a few instructions that ask the kernel and add an offset, as a debugger would set a breakpoint.
"""

import ctypes
import os
import platform
import struct
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timezone
from pathlib import Path

from .cluster import Server
from .machine import Missing, attempts
from .stage import Stage

# From 4 s to three days, in both directions.
JUMP_POWERS_OF_TWO = (2, 18)
TOLERANCE_SECONDS = 1.5

SHIFTED_CLOCK_GETTIME = bytes.fromhex(
    "b8 e4 00 00 00"  # mov eax, SYS_clock_gettime
    "0f 05"  # syscall
    "85 ff"  # test edi, edi: CLOCK_REALTIME is 0
    "75 0a"  # jnz to the ret
    "48 8b 15 06 00 00 00"  # mov rdx, the offset
    "48 01 16"  # add [rsi], rdx: tv_sec
    "c3 00 00"  # ret, and the offset follows
)
OFFSET = struct.Struct("<q")


@contextmanager
def jump(stage: Stage) -> Iterator[None]:
    server = stage.victim()
    seconds = stage.rng.choice([-1, 1]) * round(2 ** stage.rng.uniform(*JUMP_POWERS_OF_TWO))
    stage.note(f"clock {seconds:+} s on", server)
    set_offset(server, seconds)
    stage.demand(shows_offset(server, seconds), "/varz does not show the other time")
    yield
    set_offset(server, 0)


def shows_offset(server: Server, seconds: int) -> bool:
    before, page = time.time(), server.monitor("varz")
    if not page:
        return False
    shown = datetime.strptime(page["now"][:19], "%Y-%m-%dT%H:%M:%S").replace(tzinfo=timezone.utc).timestamp()
    return before - TOLERANCE_SECONDS < shown - seconds < time.time() + TOLERANCE_SECONDS


def set_offset(server: Server, seconds: int) -> None:
    if platform.machine() != "x86_64":
        raise Missing("an x86-64 processor")
    if not server.process:
        return
    process = Path(f"/proc/{server.process.pid}")
    vdso = vdso_of(process)
    own_entry = ctypes.cast(ctypes.CDLL("linux-vdso.so.1")["__vdso_clock_gettime"], ctypes.c_void_p).value or 0
    entry = vdso.start + own_entry - vdso_of(Path("/proc/self")).start
    place = vdso.stop - len(SHIFTED_CLOCK_GETTIME) - OFFSET.size
    # No thread may be in the middle of the instructions that are replaced.
    for _ in attempts(f"no thread of {server.name} is reading the clock"):
        server.pause()
        if not any(int((thread / "syscall").read_text().split()[-1], 16) in vdso for thread in server.threads()):
            break
        server.resume()
    try:
        with (process / "mem").open("r+b", buffering=0) as memory:
            found = os.pread(memory.fileno(), len(SHIFTED_CLOCK_GETTIME), place)
            if any(found) and found != SHIFTED_CLOCK_GETTIME:
                raise Missing("unused room at the end of the vDSO")
            os.pwrite(memory.fileno(), SHIFTED_CLOCK_GETTIME + OFFSET.pack(seconds), place)
            os.pwrite(memory.fileno(), struct.pack("<Bi", 0xE9, place - (entry + 5)), entry)  # jmp
    except OSError as error:
        raise Missing(f"the right to write to the code of a child process ({error})") from error
    finally:
        server.resume()


def vdso_of(process: Path) -> range:
    for line in (process / "maps").read_text().splitlines():
        if line.endswith("[vdso]"):
            start, stop = line.split()[0].split("-")
            return range(int(start, 16), int(stop, 16))
    raise Missing("a vDSO")
