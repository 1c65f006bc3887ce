"""`chatter.py NAME URL`: the client in Python of `tests/cluster/rolling`, which says what it does."""

import asyncio
import itertools
import sys

from common import Context


async def main():
    name, url = sys.argv[1:]

    async def show(message):
        print(message.subject, message.data.decode(), flush=True)

    connection = await Context(url, []).connect(name=name)
    await connection.subscribe("chatter.*", cb=show)
    for number in itertools.count(1):
        await connection.publish(f"chatter.{name}", str(number).encode())
        if number % 5 == 0:
            await asyncio.sleep(0.01)


asyncio.run(main())
