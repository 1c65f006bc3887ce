"""Workers for `tests/cluster/replication/queue_clients.rs`, which says what they do and print. They never end."""

import asyncio
import contextlib

from common import Context, case, main
from nats.aio.msg import Msg
from nats.errors import Error

WORKERS = 5


async def work(job: Msg) -> None:
    plan, numbers, deliveries = job.data.decode().split(), job.metadata.sequence, job.metadata.num_delivered
    print("took", numbers.stream, numbers.consumer, flush=True)
    await asyncio.sleep(0.005)
    step = plan[min(deliveries, len(plan)) - 1]
    print(step, numbers.stream, numbers.consumer, flush=True)
    if step != "drop":
        with contextlib.suppress(Error):
            await {"ack": job.ack, "nak": job.nak, "term": job.term}[step]()


async def worker(context: Context) -> None:
    js = (await context.connect(context.url.split(","))).jetstream()
    subscription = await js.pull_subscribe_bind("workers", "JOBS")
    while True:
        try:
            jobs = await subscription.fetch(4, timeout=0.5)
        except (Error, asyncio.TimeoutError):
            await asyncio.sleep(0.01)
        else:
            await asyncio.gather(*map(work, jobs))


@case
async def workers(context: Context) -> None:
    await asyncio.gather(*(worker(context) for _ in range(WORKERS)))


asyncio.run(main())
