"""Namespaces for a whole run, so that its networks, mounts and processes end with it, however it ends."""

import contextlib
import ctypes
import itertools
import multiprocessing
import os
import resource
import signal
import sys
import tempfile
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_COMPLETED, ProcessPoolExecutor, wait
from typing import NoReturn, TypeVar

from .machine import Missing, need, need_root, run

CLONE_NEWNS, CLONE_NEWPID, CLONE_NEWNET = 0x20000, 0x20000000, 0x40000000
PR_SET_PDEATHSIG = 1
ENDING_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
LIBC = ctypes.CDLL(None, use_errno=True)

Task = TypeVar("Task")
Result = TypeVar("Result")


def isolated(work: Callable[[], int]) -> int:
    """Does the work in a child that has its own mounts, processes, temporary folder, and a network without a way out.

    Returns its exit code. The first signal that would end this process is a KeyboardInterrupt for the work.
    """
    need_root()
    need("ip", "mount", "nsenter", "unshare")
    with tempfile.TemporaryDirectory(prefix="leat-cluster-faults-") as folder:
        unshare(CLONE_NEWPID)
        # Until both sides have their handlers.
        signal.pthread_sigmask(signal.SIG_BLOCK, ENDING_SIGNALS)
        if (child := os.fork()) == 0:
            inside(work, folder)
        handle_signals(lambda: os.kill(child, signal.SIGINT))
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def inside(work: Callable[[], int], folder: str) -> NoReturn:
    """As the first process of its namespace, this one takes all others with it."""
    code = 2
    try:
        LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        # Ctrl-C is not to reach servers and disks, which are ended in order.
        os.setsid()
        handle_signals(interrupt)
        unshare(CLONE_NEWNS | CLONE_NEWNET)
        run("mount", "--make-rprivate", "/", needs="the right to mount")
        run("mount", "-t", "proc", "proc", "/proc", needs="the right to mount /proc")
        os.environ["TMPDIR"] = tempfile.tempdir = folder
        # nbdfuse aborts when its server has gone.
        resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))
        code = work()
    except Missing as missing:
        print(f"{missing} is missing", file=sys.stderr)
    except BaseException:
        traceback.print_exc()
    finally:
        with contextlib.suppress(OSError):
            sys.stdout.flush()
        os._exit(code)


def side_by_side(jobs: int, work: Callable[[Task], Result], tasks: Iterator[Task]) -> Iterator[tuple[Task, Result]]:
    """Does the tasks in so many processes, each with a network and mounts of its own, and yields them as they end."""
    with ProcessPoolExecutor(jobs, multiprocessing.get_context("fork"), unshare, (CLONE_NEWNS | CLONE_NEWNET,)) as pool:
        try:
            running = {pool.submit(work, task): task for task in itertools.islice(tasks, jobs)}
            while running:
                for done in wait(running, return_when=FIRST_COMPLETED).done:
                    yield running.pop(done), done.result()
                    running |= {pool.submit(work, task): task for task in itertools.islice(tasks, 1)}
        except KeyboardInterrupt:
            for worker in multiprocessing.active_children():
                assert worker.pid
                os.kill(worker.pid, signal.SIGINT)
            raise


def unshare(flags: int) -> None:
    if LIBC.unshare(flags) != 0:
        raise Missing(f"the right to make namespaces ({os.strerror(ctypes.get_errno())})")


def handle_signals(handler: Callable[[], None]) -> None:
    for number in ENDING_SIGNALS:
        signal.signal(number, lambda *_: handler())
    signal.pthread_sigmask(signal.SIG_UNBLOCK, ENDING_SIGNALS)


def interrupt() -> None:
    # A second Ctrl-C would cut the cleaning up short.
    handle_signals(lambda: None)
    raise KeyboardInterrupt
