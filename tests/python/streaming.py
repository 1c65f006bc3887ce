"""Cases for the streaming client in Python: `streaming.py CASE URLS`, with commas between the URLs.

They speak to the test as `common.py` says. That module cannot be imported here: it needs nats-py, and this client
needs the predecessor of nats-py, which has the same name.
"""

import asyncio
import json
import sys
from collections.abc import Awaitable
from typing import Any, Callable, Optional

from nats.aio.client import Client as Nats
from stan.aio.client import Client as Stan
from stan.aio.client import Msg

PATIENCE = 15.0
"""Seconds that anything may take that should happen at once."""


def accept_loop_arguments() -> None:
    """Both clients pass `loop=` to asyncio, which rejects it since Python 3.10. It only names the running loop."""

    def without_loop(original: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: object, loop: object = None, **options: object) -> Any:
            return original(*arguments, **options)

        return call

    if sys.version_info >= (3, 10):
        for name in ["Queue", "open_connection", "sleep", "wait_for"]:
            setattr(asyncio, name, without_loop(getattr(asyncio, name)))


async def ask(request: str) -> None:
    print(json.dumps({"ask": request}), flush=True)
    answer = await asyncio.to_thread(sys.stdin.readline)
    assert answer == "done\n", f"{request} was answered by {answer!r}"


async def until(what: str, condition: Callable[..., Awaitable[bool]], *arguments: object) -> None:
    deadline = asyncio.get_running_loop().time() + PATIENCE
    while not await condition(*arguments):
        assert asyncio.get_running_loop().time() < deadline, f"waited in vain until {what}"
        await asyncio.sleep(0.005)


async def is_published(client: Stan, channel: str, number: int) -> bool:
    try:
        ack = await client.publish(channel, f"m{number}".encode(), ack_wait=0.5)
    except asyncio.TimeoutError:
        return False
    return not ack.error


class Reader:
    """A durable subscription, or the members of a durable group, with what has come and not been looked at."""

    def __init__(self, client: Stan, channel: str, durable: str, group: Optional[str] = None) -> None:
        self.client, self.channel, self.durable, self.group = client, channel, durable, group
        self.members: list[Any] = []
        self.waiting: list[Msg] = []

    async def join(self) -> None:
        async def keep(message: Msg) -> None:
            self.waiting.append(message)

        options = {"deliver_all_available": True, "manual_acks": True, "ack_wait": 1, "cb": keep}
        member = await self.client.subscribe(self.channel, queue=self.group, durable_name=self.durable, **options)
        self.members.append(member)

    async def close(self) -> None:
        while self.members:
            await self.members.pop().close()
        self.waiting.clear()

    async def consume(self, first: int, last: int, ack_to: int, settled: int = 0) -> None:
        """Waits for these numbers, and acknowledges those up to `ack_to`. No sequence up to `settled` may come."""
        missing = set(range(first, last + 1))

        async def have_come() -> bool:
            while self.waiting:
                message = self.waiting.pop(0)
                assert message.sequence > settled, f"{self.durable} has got {message.sequence} again"
                number = int(message.data[1:])
                missing.discard(number)
                if number <= ack_to:
                    await self.client.ack(message)
            return not missing

        await until(f"{self.durable} has got m{first} to m{last}", have_come)


async def takeover(client: Stan) -> None:
    """A durable, a durable group and a closed durable keep their places when another server takes over."""

    async def publish(first: int, last: int) -> None:
        for number in range(first, last + 1):
            for channel in ["orders", "jobs"]:
                await until(f"m{number} is acknowledged on {channel}", is_published, client, channel, number)

    durable, paused = Reader(client, "orders", "durable"), Reader(client, "orders", "paused")
    group = Reader(client, "jobs", "group", "g")
    for reader in [durable, group, group, paused]:
        await reader.join()
    await publish(1, 5)
    for reader in [durable, group, paused]:
        await reader.consume(1, 5, ack_to=5)
    await paused.close()
    await publish(6, 10)
    # When these come for the second time, the acknowledgements of 1 to 5 are a second old and have to last.
    # Those of 6 and 7 may get lost.
    for ack_to in [5, 7]:
        for reader in [durable, group]:
            await reader.consume(6, 10, ack_to)

    await ask("failover")
    # What comes behind 11 is from the new server.
    await publish(11, 11)
    for reader in [durable, group]:
        await reader.consume(11, 11, ack_to=7, settled=5)
    await publish(12, 15)
    await paused.join()
    for reader, first in [(durable, 8), (group, 8), (paused, 6)]:
        await reader.consume(first, 15, ack_to=15, settled=5)
        await reader.close()


CASES = {"takeover": takeover}


async def main() -> None:
    async def ignore(_error: Exception) -> None:
        pass

    name, urls = sys.argv[1:]
    connection, client = Nats(), Stan()
    await connection.connect(
        servers=urls.split(","),
        dont_randomize=True,
        reconnect_time_wait=0.05,
        max_reconnect_attempts=-1,
        error_cb=ignore,
    )
    await client.connect(
        "test-cluster", "c1", nats=connection, connect_timeout=PATIENCE, ping_interval=1, ping_max_out=30
    )
    await CASES[name](client)
    await client.close()
    await connection.close()
    print(json.dumps({"case": name, "passed": True}), flush=True)


if __name__ == "__main__":
    accept_loop_arguments()
    asyncio.run(main())
