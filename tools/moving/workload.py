"""Random work for a cluster, and what its answers have promised."""

import itertools
import random
from dataclasses import dataclass, field

from moving.servers import Client, Document, Overdue, wait_for

NAMES = [f"S{number}" for number in range(7)]
TOKENS = "abc"
KINDS: dict[str, Document] = {
    "log": {},
    "packed": {"compression": "s2"},
    "bucket": {"max_msgs_per_subject": 2, "allow_rollup_hdrs": True, "discard": "new"},
    "queue": {"retention": "workqueue"},
    "interest": {"retention": "interest"},
    "memory": {"storage": "memory"},
}


@dataclass
class Consumer:
    config: Document
    first: int
    acknowledged: set[int] = field(default_factory=set)
    # Without a Raft log nats-server confirms acknowledgements before it writes them.
    has_been_single: bool = False

    def wants(self, seq: int, subject: str) -> bool:
        return seq >= self.first and self.config.get("filter_subject", subject) == subject


@dataclass
class Stream:
    kind: str
    config: Document
    last: int = 0
    # Subjects and texts, by their numbers.
    messages: dict[int, tuple[str, str]] = field(default_factory=dict)
    consumed: dict[int, tuple[str, str]] = field(default_factory=dict)
    # What nats-server itself may have again after a kill: it records no removal by a limit, and 2.10 not all purges.
    unrecorded: dict[int, tuple[str, str]] = field(default_factory=dict)
    consumers: dict[str, Consumer] = field(default_factory=dict)

    @property
    def name(self) -> str:
        return str(self.config["name"])

    def remove(self, subject: str | None, keep: int = 0, below: int | None = None) -> None:
        seqs = [seq for seq, (own, _) in self.messages.items() if subject in (None, own) and seq < (below or seq + 1)]
        for seq in seqs[: max(0, len(seqs) - keep)]:
            del self.messages[seq]

    def displace(self, subject: str, rolls_up: bool) -> None:
        before = self.unrecorded | self.messages
        self.remove(subject, keep=1 if rolls_up else 2)
        gone = ((seq, message) for seq, message in before.items() if seq not in self.messages)
        self.unrecorded = {seq: message for seq, message in gone if not rolls_up or message[0] != subject}


class Workload:
    def __init__(self, chance: random.Random) -> None:
        self.chance, self.ids = chance, itertools.count()
        self.streams: dict[str, Stream] = {}
        self.client: Client
        self.is_whole = True
        # What is made has to do without any one server.
        self.needs_majorities = False
        # Streams and consumers that cannot answer while a server is away.
        self.away: set[str] = set()

    def go_on_with(self, client: Client, absent: str | None) -> None:
        """Before a server goes, or when all are back."""
        self.client, self.is_whole, self.away = client, absent is None, set()
        for name, stream in self.streams.items():
            for path in [name, *(f"{name}.{consumer}" for consumer in stream.consumers)]:
                servers = self.servers_of(path)
                if absent in servers and len(servers) < 3:
                    self.away.add(path)

    def servers_of(self, path: str) -> list[str]:
        """Of a stream or consumer, when all of them are current."""

        def current() -> list[str] | None:
            cluster = self.client.api(f"{'CONSUMER' if '.' in path else 'STREAM'}.INFO.{path}").get("cluster", {})
            replicas = cluster.get("replicas", [])
            is_current = cluster.get("leader") and "desired" not in cluster and all(it["current"] for it in replicas)
            return [cluster["leader"], *(replica["name"] for replica in replicas)] if is_current else None

        return wait_for(f"current replicas of {path}", current)

    def work(self, steps: int) -> None:
        for _ in range(steps):
            name, luck = self.chance.choice(NAMES), self.chance.random()
            if name not in self.streams:
                self.create(name)
            elif luck < 0.04:
                self.delete(name)
                if luck < 0.03:
                    self.create(name)
            elif name not in self.away:
                rare = [self.add_consumer, self.add_consumer, self.delete_consumer, self.scale, self.create_again]
                (self.chance.choice(rare) if luck < 0.3 else self.use)(self.streams[name])

    def hurry(self) -> None:
        """What is acknowledged a moment before the end."""
        streams = [stream for name, stream in self.streams.items() if name not in self.away]
        for stream in self.chance.choices(streams, k=6) if streams else []:
            self.use(stream)

    def use(self, stream: Stream) -> None:
        self.chance.choices([self.publish, self.consume, self.remove, self.purge], [6, 4, 1, 1])[0](stream)

    def create(self, name: str) -> None:
        kind = self.chance.choice(list(KINDS))
        for replicas in [3] if self.needs_majorities else self.chance.choice([[3, 2], [3, 1], [3, 1], [2], [1]]):
            config = {"name": name, "subjects": [f"{name}.*"], "num_replicas": replicas, **KINDS[kind]}
            if "error" not in self.client.api(f"STREAM.CREATE.{name}", **config):
                stream = self.streams[name] = Stream(kind, config)
                if kind == "interest":
                    self.create_consumer(stream, "all", {})
                    self.create_consumer(stream, "some", {"filter_subject": f"{name}.a"})
                return

    def create_again(self, stream: Stream) -> None:
        self.client.api(f"STREAM.CREATE.{stream.name}", **stream.config)

    def delete(self, name: str) -> None:
        def is_gone() -> bool:
            # Nobody may answer for a stream whose server is away.
            self.client.ask(f"$JS.API.STREAM.DELETE.{name}")
            return name not in (self.client.api("STREAM.NAMES")["streams"] or [])

        wait_for(f"the deletion of {name}", is_gone)
        del self.streams[name]
        self.away = {path for path in self.away if path.split(".")[0] != name}

    def scale(self, stream: Stream) -> None:
        config = {**stream.config, "num_replicas": 1 if stream.config["num_replicas"] == 3 else 3}
        # Consumers of 2.10 do not always keep their state through this.
        if self.is_whole and not stream.consumers:
            self.servers_of(stream.name)
            if "error" not in self.client.api(f"STREAM.UPDATE.{stream.name}", **config):
                stream.config = config
                wait_for("the new replicas", lambda: len(self.servers_of(stream.name)) == config["num_replicas"])

    def add_consumer(self, stream: Stream) -> None:
        token = self.chance.choice(TOKENS)
        if token in stream.consumers or stream.kind == "interest":
            return
        config: Document = {"filter_subject": f"{stream.name}.{token}"}
        if stream.kind != "queue":
            config = self.chance.choice([config, {}]) | self.chance.choice([{}, {"deliver_policy": "new"}])
            config |= {} if self.needs_majorities else self.chance.choice([{}, {"num_replicas": 1}])
        self.create_consumer(stream, token, config)

    def create_consumer(self, stream: Stream, name: str, config: Document) -> None:
        config = {"durable_name": name, "ack_policy": "explicit", "ack_wait": 1_000_000_000, **config}
        answer = self.client.api(f"CONSUMER.CREATE.{stream.name}.{name}", stream_name=stream.name, config=config)
        if "error" in answer:
            raise Overdue(f"consumer {stream.name}.{name}: {answer['error']}")
        first = stream.last + 1 if "deliver_policy" in config else 1
        is_single = config.get("num_replicas", stream.config["num_replicas"]) == 1
        stream.consumers[name] = Consumer(config, first, has_been_single=is_single)

    def delete_consumer(self, stream: Stream) -> None:
        name = self.chance.choice(TOKENS)

        def is_gone() -> bool:
            self.client.ask(f"$JS.API.CONSUMER.DELETE.{stream.name}.{name}")
            return name not in (self.client.api(f"CONSUMER.NAMES.{stream.name}")["consumers"] or [])

        if name in stream.consumers:
            wait_for(f"the deletion of {stream.name}.{name}", is_gone)
            del stream.consumers[name]
            self.away.discard(f"{stream.name}.{name}")

    def publish(self, stream: Stream) -> None:
        for _ in range(self.chance.randint(1, 12)):
            subject, number = f"{stream.name}.{self.chance.choice(TOKENS)}", next(self.ids)
            text, headers = f"{number}." * self.chance.choice([1, 1, 1, 3000]), f"Nats-Msg-Id: {number}\r\n"
            if self.chance.random() < 0.05:
                self.client.insist(subject, "refused", "Nats-Expected-Last-Sequence: 999999\r\n")
            rolls_up = stream.kind == "bucket" and self.chance.random() < 0.1
            answer = self.client.insist(subject, text, headers + ("Nats-Rollup: sub\r\n" if rolls_up else ""))
            if not answer.get("seq"):
                raise Overdue(f"a publish to {subject}: {answer}")
            stream.last = answer["seq"]
            stream.messages[stream.last] = (subject, text)
            if stream.kind == "bucket":
                stream.displace(subject, rolls_up)

    def consume(self, stream: Stream) -> None:
        names = [name for name in stream.consumers if f"{stream.name}.{name}" not in self.away]
        if not names:
            return
        name = self.chance.choice(names)
        for seq, reply in self.client.fetch(stream.name, name, self.chance.randint(1, 10)):
            if self.chance.random() < 0.2:
                continue
            self.client.insist(reply, "+ACK")
            stream.consumers[name].acknowledged.add(seq)
            if stream.kind in ("queue", "interest") and seq in stream.messages:
                concerned = (it for it in stream.consumers.values() if it.wants(seq, stream.messages[seq][0]))
                if all(seq in consumer.acknowledged for consumer in concerned):
                    stream.consumed[seq] = stream.messages.pop(seq)

    def remove(self, stream: Stream) -> None:
        if stream.messages:
            seq = self.chance.choice(list(stream.messages))
            self.client.api(f"STREAM.MSG.DELETE.{stream.name}", seq=seq, no_erase=self.chance.random() < 0.5)
            del stream.messages[seq]

    def purge(self, stream: Stream) -> None:
        subject = self.chance.choice([None, f"{stream.name}.a"])
        bounds: list[dict[str, int]] = [{}, {"seq": max(2, stream.last - 3)}, {"keep": 2}]
        # What a purge keeps depends on whether acknowledged messages have gone yet.
        bound = self.chance.choice(bounds[:2] if stream.consumed else bounds)
        if stream.last > 1:
            self.client.api(f"STREAM.PURGE.{stream.name}", **bound, **({"filter": subject} if subject else {}))
            before = dict(stream.messages)
            stream.remove(subject, bound.get("keep", 0), bound.get("seq"))
            if bound and stream.config["num_replicas"] == 1:
                stream.unrecorded |= {seq: before[seq] for seq in before.keys() - stream.messages.keys()}
