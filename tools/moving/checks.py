"""Whether a cluster has what a workload was promised."""

import base64
import contextlib

from moving.servers import Client, Overdue, wait_for
from moving.workload import Consumer, Stream


class Broken(Exception):
    """A promise is."""


def expect(what: str, found: object, promised: object) -> None:
    if found != promised:
        raise Broken(f"{what}: {found}, and not {promised}")


def check_streams(client: Client, streams: dict[str, Stream], was_killed: bool) -> None:
    expect("streams", sorted(client.api("STREAM.NAMES")["streams"] or []), sorted(streams))
    for stream in streams.values():
        check_stream(client, stream, was_killed)


def check_stream(client: Client, stream: Stream, was_killed: bool) -> None:
    name, replicas = stream.name, stream.config["num_replicas"]
    may_return = stream.unrecorded | (stream.consumed if replicas == 1 else {}) if was_killed else {}

    def is_at_rest() -> bool:
        info = client.api(f"STREAM.INFO.{name}")
        others = info["cluster"].get("replicas", [])
        is_swept = info["state"]["messages"] <= len(stream.messages) + len(may_return)
        are_current = [it["current"] for it in others] == [True] * (replicas - 1)
        return is_swept and are_current and "desired" not in info["cluster"]

    # The comparisons say what is wrong.
    with contextlib.suppress(Overdue):
        wait_for("rest", is_at_rest, 20)
    info = client.api(f"STREAM.INFO.{name}")
    what = f"{name} ({stream.kind}, {replicas} replicas)"
    current = 1 + sum(replica["current"] for replica in info["cluster"].get("replicas", []))
    expect(f"replicas of {what}", (info["config"]["num_replicas"], current), (replicas, replicas))
    expect(f"last number of {what}", info["state"]["last_seq"], stream.last)
    answers = (client.api(f"STREAM.MSG.GET.{name}", seq=seq) for seq in range(1, stream.last + 1))
    messages = (answer["message"] for answer in answers if "message" in answer)
    found = {it["seq"]: (it["subject"], base64.b64decode(it["data"]).decode()) for it in messages}
    expect(f"lost of {what}", [seq for seq, message in stream.messages.items() if found.get(seq) != message], [])
    expect(f"back in {what}", sorted(found.keys() - stream.messages.keys() - may_return.keys()), [])
    names = client.api(f"CONSUMER.NAMES.{name}")["consumers"] or []
    expect(f"consumers of {what}", sorted(names), sorted(stream.consumers))


def check_consumer(client: Client, stream: Stream, name: str, consumer: Consumer, was_killed: bool) -> None:
    """Works it off."""
    delivered: set[int] = set()

    def is_done() -> bool:
        for seq, reply in client.fetch(stream.name, name, 500):
            delivered.add(seq)
            client.insist(reply, "+ACK")
        info = client.api(f"CONSUMER.INFO.{stream.name}.{name}")
        expect("its replicas", info["config"]["num_replicas"], consumer.config.get("num_replicas", 0))
        return not info["num_pending"] and not info["num_ack_pending"]

    what = f"{stream.name}.{name} ({stream.kind}, {stream.config['num_replicas']} replicas, {consumer.config})"
    wait_for(f"the end of {what}", is_done)
    wanted = {seq for seq, (subject, _) in stream.messages.items() if consumer.wants(seq, subject)}
    owed = wanted - consumer.acknowledged
    unwritten = consumer.acknowledged if consumer.has_been_single else set()
    may_repeat = unwritten | stream.unrecorded.keys() if was_killed else set()
    expect(f"not delivered to {what}", sorted(owed - delivered), [])
    expect(f"delivered again to {what}", sorted(delivered - owed - may_repeat), [])
