"""Cases for JetStream with the NATS client in Python; `common.py` says how they are run.

Most cases are played by several at once, each with connections, streams and subjects of its own. So on several shards
some have their streams where their connections are, and others do not.
"""

import asyncio
import contextlib
import datetime
import io

from common import PATIENCE, case, equal, happens, holds, main, raises, round_trip
from nats.errors import Error, TimeoutError
from nats.js.api import (
    AckPolicy,
    ConsumerConfig,
    DeliverPolicy,
    DiscardPolicy,
    ObjectMeta,
    ObjectMetaOptions,
    RePublish,
    RetentionPolicy,
    StorageType,
    StoreCompression,
    StreamConfig,
    SubjectTransform,
)
from nats.js.errors import (
    APIError,
    BadRequestError,
    BucketNotFoundError,
    ConsumerInvalidResetError,
    KeyNotFoundError,
    KeyWrongLastSequenceError,
    NoKeysError,
    NoStreamResponseError,
    NotFoundError,
    ObjectNotFoundError,
)

PLAYERS = ("red", "green", "blue", "grey")


def played_by_several(function):
    async def together(context):
        await asyncio.gather(*(function(context, player) for player in PLAYERS))

    together.__name__ = function.__name__
    return case(together)


async def jetstream(context):
    client = await context.connect()
    return client.jetstream(timeout=PATIENCE)


async def refused(code, awaitable, kind=APIError):
    """The call fails with this error code of the server."""
    error = await raises(kind, awaitable)
    equal(error.err_code, code, f"{error}:")


async def filled(context, own, count=10, subject="new", **config):
    """A stream with the messages `1`, `2` and so on."""
    js = await jetstream(context)
    stream = f"{own}-orders"
    await js.add_stream(name=stream, subjects=[f"{own}.orders.>"], **config)
    await publish(js, f"{own}.orders.{subject}", range(1, count + 1))
    return js, stream


async def publish(js, subject, texts):
    for text in texts:
        await js.publish(subject, str(text).encode())


def texts(messages):
    return [message.data.decode() for message in messages]


def numbers(messages):
    return [int(message.data) for message in messages]


async def fetched(subscription, count):
    """Exactly so many messages, in as many requests as it takes."""
    messages = []
    while len(messages) < count:
        messages += await subscription.fetch(count - len(messages), timeout=PATIENCE)
    return messages


async def nothing_waits(subscription):
    """Whatever the consumer had to give, it has given."""
    await raises(TimeoutError, subscription.fetch(1, timeout=0.05))


async def eventually(what, condition):
    """Waits until the awaitable that `condition` makes is true."""
    deadline = asyncio.get_running_loop().time() + PATIENCE
    while not await condition():
        assert asyncio.get_running_loop().time() < deadline, f"waited in vain until {what}"
        await asyncio.sleep(0.01)


@played_by_several
async def streams(context, own):
    js = await jetstream(context)
    name, subject = f"{own}-orders", f"{own}.orders"
    config = StreamConfig(
        name=name,
        subjects=[f"{subject}.*"],
        description="what is sold",
        max_msgs=6,
        metadata={"team": "sales"},
        compression=StoreCompression.S2,
        duplicate_window=60,
    )
    info = await js.add_stream(config)
    assert info.did_create
    equal((info.config.subjects, info.config.max_msgs, info.config.duplicate_window), ([f"{subject}.*"], 6, 60))
    equal((info.config.metadata["team"], info.config.compression), ("sales", "s2"))
    equal((await js.add_stream(config)).created, info.created, "the same once more changes nothing:")
    await refused(10058, js.add_stream(config.evolve(max_msgs=7)), BadRequestError)
    await refused(10065, js.add_stream(name=f"{own}-others", subjects=[f"{subject}.new"]), BadRequestError)

    await publish(js, f"{subject}.new", range(1, 5))
    await publish(js, f"{subject}.paid", range(5, 9))
    state = (await js.stream_info(name)).state
    equal((state.messages, state.first_seq, state.last_seq), (6, 3, 8))
    info = await js.stream_info(name, subjects_filter=">")
    equal(info.state.subjects, {f"{subject}.new": 2, f"{subject}.paid": 4})
    info = await js.update_stream(config.evolve(max_msgs=5, subjects=[f"{subject}.*", f"{own}.returns"]))
    equal((info.state.messages, len(info.config.subjects)), (5, 2))
    equal(await js.find_stream_name_by_subject(f"{own}.returns"), name)
    assert name in [info.config.name for info in await js.streams_info()]
    assert name in [info.config.name for info in await js.streams_info_iterator()]

    message = await js.get_msg(name, seq=4)
    equal((message.subject, message.data, message.seq), (f"{subject}.new", b"4", 4))
    equal((await js.get_last_msg(name, f"{subject}.*")).data, b"8")
    equal((await js.get_msg(name, seq=4, subject=f"{subject}.paid", next=True)).seq, 5)
    assert await js.delete_msg(name, 6)
    await refused(10037, js.get_msg(name, seq=6), NotFoundError)
    equal((await js.stream_info(name)).state.num_deleted, 1)

    assert await js.purge_stream(name, subject=f"{subject}.new")
    equal((await js.stream_info(name)).state.messages, 3)
    assert await js.purge_stream(name, seq=7)
    equal((await js.stream_info(name)).state.first_seq, 7)
    assert await js.purge_stream(name, keep=1)
    equal((await js.stream_info(name)).state.first_seq, 8)
    assert await js.purge_stream(name)
    state = (await js.stream_info(name)).state
    equal((state.messages, state.first_seq, state.last_seq), (0, 9, 8))

    assert await js.delete_stream(name)
    await refused(10059, js.stream_info(name), NotFoundError)
    await refused(10059, js.delete_stream(name), NotFoundError)
    await raises(NoStreamResponseError, js.publish(f"{subject}.new", b"too late"))


@played_by_several
async def limits(context, own):
    js = await jetstream(context)
    for storage in (StorageType.FILE, StorageType.MEMORY):
        name, subject = f"{own}-{storage.value}", f"{own}.{storage.value}"

        async def state(name=name):
            return (await js.stream_info(name)).state

        # What is old goes.
        config = StreamConfig(name=name, subjects=[f"{subject}.*"], storage=storage, max_msgs_per_subject=2)
        equal((await js.add_stream(config)).config.storage, storage.value)
        for at in range(3):
            await publish(js, f"{subject}.{at}", range(4))
        equal((await state()).messages, 6)
        config = config.evolve(max_bytes=3000)
        await js.update_stream(config)
        for at in range(10):
            await js.publish(f"{subject}.large{at}", bytes(1000))
        equal((await state()).messages, 2)
        config = config.evolve(max_age=0.2)
        await js.update_stream(config.evolve(duplicate_window=0.1))
        await eventually("all messages are too old", lambda state=state: empty(state))
        await js.delete_stream(name)

        # What is new is refused.
        config = config.evolve(max_age=0, max_bytes=-1, max_msgs=3, max_msg_size=100, discard=DiscardPolicy.NEW)
        config = config.evolve(discard_new_per_subject=True)
        await js.add_stream(config)
        await publish(js, f"{subject}.a", range(2))
        await refused(10077, js.publish(f"{subject}.a", b"2"))
        await js.publish(f"{subject}.b", b"0")
        await refused(10077, js.publish(f"{subject}.c", b"0"))
        await refused(10054, js.publish(f"{subject}.b", bytes(200)), BadRequestError)
        equal((await state()).messages, 3)
        await js.delete_stream(name)


async def empty(state):
    return (await state()).messages == 0


@played_by_several
async def retention(context, own):
    # As a work queue the stream has each message until it is acknowledged.
    js, jobs = await filled(context, own, retention=RetentionPolicy.WORK_QUEUE)
    worker = await js.pull_subscribe(f"{own}.orders.>", "worker")
    await refused(10100, js.pull_subscribe(f"{own}.orders.new", "other", stream=jobs), BadRequestError)
    for message in await fetched(worker, 4):
        await message.ack_sync(PATIENCE)
    state = (await js.stream_info(jobs)).state
    equal((state.messages, state.first_seq), (6, 5))
    await refused(10084, js.add_consumer(jobs, name="careless", ack_policy=AckPolicy.NONE), BadRequestError)

    # By interest it has each message until every consumer has acknowledged it.
    news = f"{own}-news"
    await js.add_stream(name=news, subjects=[f"{own}.news"], retention=RetentionPolicy.INTEREST)
    await js.publish(f"{own}.news", b"nobody wants this")
    equal((await js.stream_info(news)).state.messages, 0)
    readers = [await js.pull_subscribe(f"{own}.news", name) for name in ("ann", "bob")]
    await publish(js, f"{own}.news", range(5))
    for reader, left in zip(readers, (5, 0)):
        for message in await fetched(reader, 5):
            await message.ack_sync(PATIENCE)
        equal((await js.stream_info(news)).state.messages, left)


@played_by_several
async def publishing(context, own):
    js = await jetstream(context)
    name, subject = f"{own}-orders", f"{own}.orders"
    await js.add_stream(name=name, subjects=[f"{subject}.*"], allow_rollup_hdrs=True, allow_msg_ttl=True)
    headers = {"Nats-Msg-Id": "first"}
    ack = await js.publish(f"{subject}.a", b"1", headers=headers)
    equal((ack.stream, ack.seq, ack.duplicate), (name, 1, None))
    ack = await js.publish(f"{subject}.a", b"again", headers=headers)
    equal((ack.seq, ack.duplicate), (1, True))

    expected = {"Nats-Expected-Last-Sequence": "1", "Nats-Expected-Last-Msg-Id": "first"}
    equal((await js.publish(f"{subject}.b", b"2", stream=name, headers=expected)).seq, 2)
    await refused(10071, js.publish(f"{subject}.b", headers={"Nats-Expected-Last-Sequence": "1"}), BadRequestError)
    await refused(10070, js.publish(f"{subject}.b", headers={"Nats-Expected-Last-Msg-Id": "first"}), BadRequestError)
    await refused(10060, js.publish(f"{subject}.b", stream="another"), BadRequestError)
    of_subject = {"Nats-Expected-Last-Subject-Sequence": "1"}
    equal((await js.publish(f"{subject}.a", b"3", headers=of_subject)).seq, 3)
    await refused(10071, js.publish(f"{subject}.a", b"4", headers=of_subject), BadRequestError)

    acks = [await js.publish_async(f"{subject}.c", str(at).encode()) for at in range(500)]
    await asyncio.wait_for(js.publish_async_completed(), PATIENCE)
    equal([ack.result().seq for ack in acks], list(range(4, 504)))

    await js.publish(f"{subject}.c", b"the sum", headers={"Nats-Rollup": "sub"})
    equal((await js.stream_info(name)).state.messages, 4)
    await js.publish(f"{subject}.c", b"all", headers={"Nats-Rollup": "all"})
    equal((await js.stream_info(name)).state.messages, 1)
    await js.publish(f"{subject}.soon", b"gone soon", msg_ttl=1)
    equal((await js.stream_info(name)).state.messages, 2)
    await eventually("the message is gone", lambda: holds_messages(js, name, 1))


async def holds_messages(js, stream, count):
    return (await js.stream_info(stream)).state.messages == count


@played_by_several
async def republishing(context, own):
    js = await jetstream(context)
    name, subject = f"{own}-orders", f"{own}.orders"
    listener = await context.connect()
    heard = await listener.subscribe(f"{own}.heard.>")
    await round_trip(listener)
    config = StreamConfig(
        name=name,
        subjects=[f"{subject}.*"],
        subject_transform=SubjectTransform(src=f"{subject}.*", dest=f"{own}.kept.$1"),
        republish=RePublish(src=f"{own}.kept.*", dest=f"{own}.heard.$1"),
    )
    info = await js.add_stream(config)
    equal((info.config.subject_transform, info.config.republish), (config.subject_transform, config.republish))
    await js.publish(f"{subject}.new", b"1", headers={"kind": "test"})
    message = await heard.next_msg(PATIENCE)
    equal((message.subject, message.data, message.headers["kind"]), (f"{own}.heard.new", b"1", "test"))
    equal((message.headers["Nats-Stream"], message.headers["Nats-Subject"]), (name, f"{own}.kept.new"))
    equal((await js.get_msg(name, seq=1)).subject, f"{own}.kept.new")


@played_by_several
async def counters(context, own):
    js = await jetstream(context)
    name, subject = f"{own}-sold", f"{own}.sold"
    await js.add_stream(name=name, subjects=[f"{subject}.*"], allow_msg_counter=True, allow_direct=True)
    values = [(await js.publish(f"{subject}.tea", headers={"Nats-Incr": step})).val for step in ("5", "+2", "-10")]
    equal(values, ["5", "7", "-3"])
    await refused(10169, js.publish(f"{subject}.tea"), BadRequestError)
    others = [await jetstream(context) for _ in range(3)]
    await asyncio.gather(*(js.publish(f"{subject}.tea", headers={"Nats-Incr": "1"}) for js in others * 20))
    equal((await js.get_last_msg(name, f"{subject}.tea", direct=True)).data, b'{"val":"57"}')


@played_by_several
async def batches(context, own):
    js = await jetstream(context)
    name, subject = f"{own}-orders", f"{own}.orders"
    await js.add_stream(name=name, subjects=[f"{subject}.*"], allow_atomic=True)
    client = await context.connect()

    def part(number, **more):
        return {"Nats-Batch-Id": own, "Nats-Batch-Sequence": str(number), **more}

    for number in range(1, 10):
        answer = await client.request(f"{subject}.new", str(number).encode(), headers=part(number), timeout=PATIENCE)
        equal(answer.data, b"")
    equal((await js.stream_info(name)).state.messages, 0)
    ack = await js.publish(f"{subject}.new", b"10", headers=part(10, **{"Nats-Batch-Commit": "1"}))
    equal((ack.seq, ack.batch_id, ack.batch_size), (10, own, 10))
    await refused(10176, js.publish(f"{subject}.new", headers=part(11)), BadRequestError)
    equal((await js.stream_info(name)).state.messages, 10)


@played_by_several
async def schedules(context, own):
    js = await jetstream(context)
    name = f"{own}-plans"
    await js.add_stream(name=name, subjects=[f"{own}.plans.*"], allow_msg_schedules=True)
    subscription = await js.subscribe(f"{own}.plans.due")
    due = datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(seconds=1)
    headers = {"Nats-Schedule": f"@at {due.isoformat()}", "Nats-Schedule-Target": f"{own}.plans.due"}
    await js.publish(f"{own}.plans.tea", b"drink tea", headers=headers)
    message = await subscription.next_msg(PATIENCE)
    equal((message.data, message.headers["Nats-Scheduler"]), (b"drink tea", f"{own}.plans.tea"))
    assert datetime.datetime.now(datetime.timezone.utc) >= due
    await eventually("the plan is gone", lambda: holds_messages(js, name, 1))


@played_by_several
async def pull(context, own):
    js, stream = await filled(context, own, 100)
    subscription = await js.pull_subscribe(f"{own}.orders.>", "reader")
    first = (await subscription.fetch(1, timeout=PATIENCE))[0]
    meta = first.metadata
    equal((meta.stream, meta.consumer, meta.num_delivered, meta.num_pending), (stream, "reader", 1, 99))
    equal((meta.sequence.stream, meta.sequence.consumer, first.subject), (1, 1, f"{own}.orders.new"))
    await first.ack()
    for message in await fetched(subscription, 99):
        await message.ack()
    await eventually("all is acknowledged", lambda: settled(subscription, 100))
    await nothing_waits(subscription)
    # Client and server both look at the clock. Whoever is later has nothing to say.
    with contextlib.suppress(TimeoutError):
        equal(await subscription.fetch(5, timeout=0.3, heartbeat=0.1), [])

    # Who waits gets what comes, and others may take from the same consumer.
    await eventually("nobody waits any more", lambda: requests_wait(subscription, 0))
    other = await (await jetstream(context)).pull_subscribe_bind("reader", stream)
    waiting = asyncio.gather(*(fetched(each, 5) for each in (subscription, other)))
    await eventually("both wait", lambda: requests_wait(subscription, 2))
    await publish(js, f"{own}.orders.new", range(10))
    equal(sorted(number for share in await waiting for number in numbers(share)), list(range(10)))
    equal((await subscription.consumer_info()).num_ack_pending, 10)


async def settled(subscription, seq):
    info = await subscription.consumer_info()
    return info.ack_floor.stream_seq == seq and info.num_ack_pending == 0


async def requests_wait(subscription, count):
    return (await subscription.consumer_info()).num_waiting == count


@played_by_several
async def push(context, own):
    js, _ = await filled(context, own, 20)
    # One that acknowledges by itself, and one that does so by hand.
    done, seen = asyncio.Event(), []

    async def take(message):
        seen.append(int(message.data))
        if len(seen) == 25:
            done.set()

    automatic = await js.subscribe(f"{own}.orders.*", durable="automatic", cb=take)
    manual = await js.subscribe(f"{own}.orders.*", durable="manual", idle_heartbeat=0.1, flow_control=True)
    await publish(js, f"{own}.orders.new", range(21, 26))
    await happens("25 messages have come", done)
    equal(seen, list(range(1, 26)))
    await eventually("all is acknowledged", lambda: settled(automatic, 25))
    info = await manual.consumer_info()
    assert info.push_bound
    equal((info.config.idle_heartbeat, info.config.flow_control), (0.1, True))
    for number in range(1, 26):
        message = await manual.next_msg(PATIENCE)
        equal(int(message.data), number)
        await message.ack()
    await eventually("all is acknowledged", lambda: settled(manual, 25))

    # The members of a group share.
    members = []
    for _ in range(3):
        member = await jetstream(context)
        members.append(await member.subscribe(f"{own}.orders.*", "packers", durable="packers"))
    await holds("each message is with a member", lambda: sum(member.pending_msgs for member in members) == 25)
    shares = [numbers([await member.next_msg() for _ in range(member.pending_msgs)]) for member in members]
    equal(sorted(number for share in shares for number in share), list(range(1, 26)))
    # Without anybody the messages wait.
    await manual.unsubscribe()
    await publish(js, f"{own}.orders.new", [26])
    again = await js.subscribe(f"{own}.orders.*", durable="manual")
    equal(numbers([await again.next_msg(PATIENCE)]), [26])


@played_by_several
async def ordered(context, own):
    js, _ = await filled(context, own, 0)
    payload = bytes(20_000)
    for _ in range(300):
        await js.publish_async(f"{own}.orders.new", payload)
    await asyncio.wait_for(js.publish_async_completed(), PATIENCE)
    subscription = await js.subscribe(f"{own}.orders.>", ordered_consumer=True, idle_heartbeat=0.5)
    for number in range(1, 301):
        message = await subscription.next_msg(PATIENCE)
        equal((message.metadata.sequence.stream, len(message.data)), (number, len(payload)))
    # The client makes another consumer when its own has gone, and goes on where it was.
    info = await subscription.consumer_info()
    equal((info.config.ack_policy, info.config.mem_storage, info.num_ack_pending), ("none", True, 0))
    await subscription.unsubscribe()


@played_by_several
async def acknowledgements(context, own):
    js, stream = await filled(context, own)

    async def consumer(name, **config):
        await js.add_consumer(stream, durable_name=name, **config)
        return await js.pull_subscribe_bind(name, stream)

    # Explicit ones concern one message each, and no more may be open than the consumer allows.
    explicit = await consumer("explicit", ack_wait=60, max_ack_pending=4)
    first = await fetched(explicit, 4)
    await nothing_waits(explicit)
    await first[0].ack_sync(PATIENCE)
    await first[1].nak()
    await first[2].nak(delay=0.1)
    await first[3].term()
    seen = {}
    while sorted(seen) != [2, 3, 5, 6]:
        (message,) = await explicit.fetch(1, timeout=PATIENCE)
        seen[int(message.data)] = message.metadata.num_delivered
    equal(seen, {2: 2, 3: 2, 5: 1, 6: 1}, "deliveries of each message:")

    # Without a word the message comes again when its time is over.
    silent = await consumer("silent", ack_wait=0.2, max_ack_pending=1)
    equal([(await fetched(silent, 1))[0].metadata.num_delivered for _ in range(2)], [1, 2])

    # Work in progress takes longer than the wait.
    progress = await consumer("progress", ack_wait=0.3)
    (message,) = await progress.fetch(1, timeout=PATIENCE)
    begun = asyncio.get_running_loop().time()
    while asyncio.get_running_loop().time() < begun + 0.9:
        await message.in_progress()
        await asyncio.sleep(0.05)
    equal((await progress.consumer_info()).num_redelivered, 0)
    await message.ack_sync(PATIENCE)
    equal((await progress.consumer_info()).ack_floor.stream_seq, 1)

    # One may stand for all before it, or none is wanted.
    everything = await consumer("all", ack_policy=AckPolicy.ALL)
    await (await fetched(everything, 7))[-1].ack_sync(PATIENCE)
    equal((await everything.consumer_info()).ack_floor.stream_seq, 7)
    none = await consumer("none", ack_policy=AckPolicy.NONE)
    await fetched(none, 10)
    equal((await none.consumer_info()).num_ack_pending, 0)

    # So often, and after such times.
    backoff = await consumer("backoff", max_deliver=3, backoff=[0.1, 0.2], filter_subject=f"{own}.orders.once")
    exhausted = await js._nc.subscribe(f"$JS.EVENT.ADVISORY.CONSUMER.MAX_DELIVERIES.{stream}.backoff")
    await js.publish(f"{own}.orders.once", b"11")
    deliveries = [await fetched(backoff, 1) for _ in range(3)]
    equal([messages[0].metadata.num_delivered for messages in deliveries], [1, 2, 3])
    waits = [later[0].metadata.timestamp for later in deliveries]
    equal(len(set(waits)), 1, "the time is that of the message:")

    # When the last time is over and somebody asks for more, the server says that there will be none.
    async def is_given_up():
        await nothing_waits(backoff)
        return exhausted.pending_msgs == 1

    await eventually("the message is given up", is_given_up)


@played_by_several
async def selections(context, own):
    js, stream = await filled(context, own, 5, "a")
    await publish(js, f"{own}.orders.b", range(6, 11))
    middle = (await js.get_msg(stream, seq=6, direct=False)).time
    await publish(js, f"{own}.orders.c", range(11, 16))

    async def given(**config):
        info = await js.add_consumer(stream, ConsumerConfig(name=f"{own}-some", inactive_threshold=60, **config))
        subscription = await js.pull_subscribe_bind(info.name, stream)
        found = numbers(await fetched(subscription, info.num_pending)) if info.num_pending else []
        await js.delete_consumer(stream, info.name)
        return found

    equal(await given(deliver_policy=DeliverPolicy.ALL), list(range(1, 16)))
    equal(await given(deliver_policy=DeliverPolicy.LAST), [15])
    equal(await given(deliver_policy=DeliverPolicy.NEW), [])
    equal(await given(deliver_policy=DeliverPolicy.BY_START_SEQUENCE, opt_start_seq=13), [13, 14, 15])
    equal(await given(deliver_policy=DeliverPolicy.LAST_PER_SUBJECT, filter_subject=f"{own}.orders.*"), [5, 10, 15])
    start = datetime.datetime.fromtimestamp(middle.timestamp(), datetime.timezone.utc) if middle else None
    if start:
        equal((await given(deliver_policy=DeliverPolicy.BY_START_TIME, opt_start_time=start))[-10:], list(range(6, 16)))
    filters = [f"{own}.orders.a", f"{own}.orders.c"]
    equal(await given(filter_subjects=filters), [*range(1, 6), *range(11, 16)])

    await js.publish(f"{own}.orders.d", b"not wanted", headers={"kind": "test"})
    heads = await js.subscribe(f"{own}.orders.d", stream=stream, headers_only=True)
    message = await heads.next_msg(PATIENCE)
    equal((message.data, message.headers), (b"", {"kind": "test", "Nats-Msg-Size": "10"}))


@played_by_several
async def consumers(context, own):
    js, stream = await filled(context, own)
    info = await js.add_consumer(stream, durable_name="kept", description="one", ack_wait=10)
    equal((info.name, info.num_pending, info.config.ack_wait), ("kept", 10, 10))
    info = await js.add_consumer(stream, durable_name="kept", description="another", ack_wait=20)
    equal((info.config.description, info.config.ack_wait), ("another", 20))
    await refused(10012, js.add_consumer(stream, durable_name="kept", deliver_policy=DeliverPolicy.NEW))
    brief = await js.add_consumer(stream, name="brief", inactive_threshold=0.2)
    equal(brief.config.durable_name, None)
    equal({info.name for info in await js.consumers_info(stream)}, {"kept", "brief"})

    async def alone():
        return [info.name for info in await js.consumers_info(stream)] == ["kept"]

    await eventually("the unused one is gone", alone)
    await refused(10014, js.consumer_info(stream, "brief"), NotFoundError)

    # Where it stands can be set anew.
    subscription = await js.pull_subscribe_bind("kept", stream)
    for message in await fetched(subscription, 10):
        await message.ack_sync(PATIENCE)
    equal((await js.reset_consumer(stream, "kept", seq=4)).reset_seq, 4)
    equal(numbers(await fetched(subscription, 7)), list(range(4, 11)))
    await js.add_consumer(stream, durable_name="late", deliver_policy=DeliverPolicy.BY_START_SEQUENCE, opt_start_seq=5)
    await refused(10204, js.reset_consumer(stream, "late", seq=2), ConsumerInvalidResetError)

    assert await js.delete_consumer(stream, "kept")
    await refused(10014, js.delete_consumer(stream, "kept"), NotFoundError)


@case
async def restart(context):
    """The argument says how the server ends: `kill` or `stop`."""
    everyone = []
    for own in PLAYERS:
        js, _ = await filled(context, own)
        await js.publish(f"{own}.orders.new", b"11", headers={"Nats-Msg-Id": "eleventh"})
        pulled = await js.pull_subscribe(f"{own}.orders.>", "pulled", config=ConsumerConfig(ack_wait=1))
        pushed = await js.subscribe(f"{own}.orders.>", durable="pushed", config=ConsumerConfig(ack_wait=1))
        in_order = await js.subscribe(f"{own}.orders.>", ordered_consumer=True, idle_heartbeat=0.2)
        for message in (await fetched(pulled, 11))[:6]:
            await message.ack_sync(PATIENCE)
        for number in range(1, 12):
            message = await pushed.next_msg(PATIENCE)
            equal(int(message.data), number)
            if number != 3:
                await message.ack_sync(PATIENCE)
            equal(int((await in_order.next_msg(PATIENCE)).data), number)
        bucket = await js.create_key_value(bucket=own, history=3)
        await bucket.put("colour", own.encode())
        everyone.append((own, js, pulled, pushed, in_order, bucket))
    await context.ask(context.arguments[0])
    await context.ask("start")
    for own, js, pulled, pushed, in_order, bucket in everyone:
        await holds("the client is back", lambda js=js: js._nc.is_connected)
        await round_trip(js._nc)
        ack = await js.publish(f"{own}.orders.new", b"11", headers={"Nats-Msg-Id": "eleventh"})
        equal((ack.seq, ack.duplicate), (11, True))
        equal((await js.publish(f"{own}.orders.new", b"12")).seq, 12)
        # What was not acknowledged comes again, and then what is new. Others may have come a second time before they
        # were acknowledged.
        seen = set()
        while not seen >= {7, 8, 9, 10, 11, 12}:
            for message in await pulled.fetch(10, timeout=PATIENCE):
                await message.ack_sync(PATIENCE)
                seen.add(int(message.data))
        seen = set()
        while not seen >= {3, 12}:
            message = await pushed.next_msg(PATIENCE)
            await message.ack_sync(PATIENCE)
            seen.add(int(message.data))
        await eventually("all is acknowledged", lambda pushed=pushed: settled(pushed, 12))
        equal(int((await in_order.next_msg(PATIENCE)).data), 12)
        equal((await bucket.get("colour")).value, own.encode())


@played_by_several
async def key_value(context, own):
    js = await jetstream(context)
    for direct in (False, True):
        bucket = await js.create_key_value(bucket=f"{own}-{direct}", history=5, description="colours", direct=direct)
        equal(await bucket.create("sky", b"blue"), 1)
        await raises(KeyWrongLastSequenceError, bucket.create("sky", b"grey"))
        equal(await bucket.put("sky", b"red"), 2)
        equal(await bucket.update("sky", b"black", last=2), 3)
        await raises(KeyWrongLastSequenceError, bucket.update("sky", b"green", last=2))
        entry = await bucket.get("sky")
        equal((entry.value, entry.revision, entry.key), (b"black", 3, "sky"))
        equal((await bucket.get("sky", revision=1)).value, b"blue")
        await raises(KeyNotFoundError, bucket.get("sea"))
        equal([entry.value for entry in await bucket.history("sky")], [b"blue", b"red", b"black"])

        await bucket.delete("sky")
        await raises(KeyNotFoundError, bucket.get("sky"))
        equal(await bucket.create("sky", b"white"), 5, "a deleted key can be made again:")
        await bucket.put("fields.wheat", b"yellow")
        equal(sorted(await bucket.keys()), ["fields.wheat", "sky"])
        await refused(10071, bucket.delete("sky", last=1))
        await bucket.purge("sky")
        equal([entry.operation for entry in await bucket.history("sky")], ["PURGE"])
        equal(await bucket.keys(), ["fields.wheat"])
        status = await bucket.status()
        equal((status.bucket, status.history, status.values), (f"{own}-{direct}", 5, 2))
        await bucket.purge_deletes(olderthan=0)
        equal((await bucket.status()).values, 1)
        again = await js.key_value(f"{own}-{direct}")
        equal((await again.get("fields.wheat")).value, b"yellow")
        await bucket.purge("fields.wheat")
        await raises(NoKeysError, bucket.keys())
        assert await js.delete_key_value(f"{own}-{direct}")
        await raises(BucketNotFoundError, js.key_value(f"{own}-{direct}"))


@played_by_several
async def key_value_watch(context, own):
    js = await jetstream(context)
    bucket = await js.create_key_value(bucket=own, history=3)
    nothing = await bucket.watchall()
    equal(await nothing.updates(PATIENCE), None)
    for key, value in (("a.x", b"1"), ("a.y", b"2"), ("b", b"3"), ("a.x", b"4")):
        await bucket.put(key, value)
    await bucket.delete("b")

    async def next_entries(watcher, count):
        entries = [await watcher.updates(PATIENCE) for _ in range(count)]
        return [entry and (entry.key, entry.value, entry.operation) for entry in entries]

    history = [("a.x", b"1", None), ("a.y", b"2", None), ("b", b"3", None), ("a.x", b"4", None), ("b", b"", "DEL")]
    equal(await next_entries(nothing, 5), history)
    equal(await next_entries(await bucket.watchall(), 4), [history[1], history[3], history[4], None])
    equal(await next_entries(await bucket.watchall(include_history=True), 6), [*history, None])
    equal(await next_entries(await bucket.watchall(ignore_deletes=True), 3), [history[1], history[3], None])
    one = await bucket.watch("a.*")
    equal(await next_entries(one, 3), [history[1], history[3], None])
    bare = await bucket.watch("a.x", meta_only=True)
    equal(await next_entries(bare, 2), [("a.x", b"", None), None])
    await bucket.put("c", b"5")
    await bucket.put("a.z", b"6")
    equal(await next_entries(one, 1), [("a.z", b"6", None)])
    await one.stop()


@played_by_several
async def key_value_expiry(context, own):
    js = await jetstream(context)
    bucket = await js.create_key_value(bucket=own, ttl=1)
    equal((await bucket.status()).ttl, 1)
    await bucket.put("brief", b"1")
    await eventually("the entry has expired", lambda: is_missing(bucket, "brief"))

    # One value may have a time of its own.
    lasting = await js.create_key_value(bucket=f"{own}-lasting")
    await lasting.create("brief", b"1", msg_ttl=1)
    await lasting.put("kept", b"2")
    await eventually("the entry has expired", lambda: is_missing(lasting, "brief"))
    equal(await lasting.keys(), ["kept"])


@played_by_several
async def key_value_markers(context, own):
    js = await jetstream(context)
    bucket = await js.create_key_value(bucket=own, limit_marker_ttl=1)
    equal((await bucket.status()).marker_ttl, 1)
    watcher = await bucket.watchall()
    equal(await watcher.updates(PATIENCE), None)
    await bucket.create("brief", b"1", msg_ttl=1)
    entries = [await watcher.updates(PATIENCE) for _ in range(2)]
    seen = [(entry.key, entry.value, entry.operation) for entry in entries]
    equal(seen, [("brief", b"1", None), ("brief", b"", "PURGE")])
    # The marker goes as well, and so does that of a purge.
    await bucket.put("purged", b"2")
    await bucket.purge("purged", msg_ttl=1)
    await eventually("nothing is left", lambda: holds_messages(js, f"KV_{own}", 0))
    equal((await js.stream_info(f"KV_{own}")).state.last_seq, 4)


async def is_missing(bucket, key):
    try:
        await bucket.get(key)
    except KeyNotFoundError:
        return True
    return False


@played_by_several
async def object_store(context, own):
    js = await jetstream(context)
    store = await js.create_object_store(own, description="pictures")
    watcher = await store.watch()
    equal(await watcher.updates(PATIENCE), None)
    content = bytes(range(256)) * 1500
    meta = ObjectMeta(description="a test", headers={"kind": ["png"]}, options=ObjectMetaOptions(max_chunk_size=10_000))
    info = await store.put("large", content, meta)
    equal((info.size, info.chunks), (len(content), 39))
    info = await store.get_info("large")
    equal((info.size, info.chunks, info.description, info.headers), (len(content), 39, "a test", {"kind": ["png"]}))
    equal((await store.get("large")).data, content)
    target = io.BytesIO()
    await store.get("large", writeinto=target)
    equal(target.getvalue(), content)
    await store.put("empty", b"")
    equal((await store.get("empty")).data, b"")
    equal([(await watcher.updates(PATIENCE)).name for _ in range(2)], ["large", "empty"])

    # Another content takes the place of the first; nothing of that is left.
    await store.put("large", b"small now")
    equal((await store.get("large")).data, b"small now")
    equal((await js.stream_info(f"OBJ_{own}")).state.messages, 3)
    await store.update_meta("large", ObjectMeta(name="large", description="changed"))
    equal((await store.get_info("large")).description, "changed")
    equal(sorted(info.name for info in await store.list()), ["empty", "large"])
    await store.delete("empty")
    await raises(ObjectNotFoundError, store.get("empty"))
    assert (await store.get_info("empty", show_deleted=True)).deleted
    equal([info.name for info in await store.list(ignore_deletes=True)], ["large"])
    status = await store.status()
    equal((status.bucket, status.description, status.sealed), (own, "pictures", False))

    await store.seal()
    assert (await store.status()).sealed
    await raises(APIError, store.put("late", b"x"))
    equal((await store.get("large")).data, b"small now")
    assert await js.delete_object_store(own)
    await raises(BucketNotFoundError, js.object_store(own))


@case
async def accounts(context):
    ann, bob, guest = [
        (await context.connect(**login)).jetstream(timeout=PATIENCE)
        for login in ({"user": "ann", "password": "a"}, {"user": "bob", "password": "b"}, {})
    ]
    await ann.add_stream(name="orders", subjects=["orders"])
    await bob.add_stream(name="orders", subjects=["orders", "more"])
    await ann.publish("orders", b"of ann")
    await raises(NoStreamResponseError, ann.publish("more", b"?"))
    equal((await bob.stream_info("orders")).state.messages, 0)
    # Who has no name is ann's guest.
    equal((await guest.get_msg("orders", seq=1)).data, b"of ann")
    equal((await ann.account_info()).streams, 1)
    await bob.delete_stream("orders")
    equal((await bob.account_info()).streams, 0)
    equal((await guest.publish("orders", b"of a guest")).seq, 2)


@case
async def failover(context):
    """The URL names all servers of a cluster, with commas between them."""
    js = (await context.connect(context.url.split(","))).jetstream(timeout=PATIENCE)
    await js.add_stream(name="orders", num_replicas=3)
    subscription = await js.pull_subscribe("orders", "c", config=ConsumerConfig(ack_wait=1))
    wanted, faults = range(1, 41), {15: "kill the leader", 30: "step down"}

    async def retried(call):
        while True:
            try:
                return await call()
            except (Error, asyncio.TimeoutError):
                await asyncio.sleep(0.01)

    async def work():
        seen = set()
        while seen != set(wanted):
            for message in await retried(lambda: subscription.fetch(5, timeout=0.5)):
                equal(int(message.data), message.metadata.sequence.stream)
                seen.add(int(message.data))
                await message.ack()

    worker = asyncio.create_task(work())
    for number in wanted:
        if number in faults:
            await context.ask(faults[number])
        text = str(number)
        ack = await retried(lambda text=text: js.publish("orders", text.encode(), 1, headers={"Nats-Msg-Id": text}))
        equal(ack.seq, number)
    await worker


@case
async def handovers(context):
    """Publishes, gets, watches and works while the leaders of the stream S change, and repeats no request."""
    js = (await context.connect()).jetstream(timeout=PATIENCE)
    worker = await js.pull_subscribe("S", "worker", config=ConsumerConfig(ack_wait=3600, max_ack_pending=1))
    watcher = await js.subscribe("S", ordered_consumer=True)
    changes, seq = asyncio.create_task(context.ask("change the leaders")), 0
    while not changes.done():
        seq += 1
        fetched = asyncio.create_task(worker.fetch(1, timeout=PATIENCE))
        equal((await js.publish("S", b"job")).seq, seq)
        equal((await js.get_last_msg("S", "S", direct=True)).seq, seq)
        [job] = await fetched
        for message in job, await watcher.next_msg(PATIENCE):
            equal((message.metadata.sequence.stream, message.metadata.sequence.consumer), (seq, seq))
        await job.ack()
    await changes


if __name__ == "__main__":
    asyncio.run(main())
