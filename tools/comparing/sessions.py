"""Sessions, and how a seed makes one. Each step is valid without the others, so that any can be left out."""

import collections
import json
import random
from collections.abc import Callable, Sequence
from typing import NamedTuple

from moving.servers import Document

from .places import Place

STREAMS, CONSUMERS, CLIENTS = ("A", "B"), ("c0", "c1", "c2"), ("near", "beside", "far")
PAST, FUTURE, HOUR = "2001-01-01T00:00:00Z", "2201-01-01T00:00:00Z", 3600 * 10**9


class Step(NamedTuple):
    verb: str
    target: str
    """A stream, a consumer as in `A.c0`, or a client."""
    body: Document

    @property
    def stream(self) -> str:
        return self.target.partition(".")[0]

    def has_responder(self, configs: dict[str, Document]) -> bool:
        """Some requests are served by their stream or consumer, and so by nobody if it is missing."""
        if self.verb == "direct":
            return bool(configs.get(self.target, {}).get("allow_direct"))
        if self.verb == "ack":
            return configs.get(self.target, {}).get("ack_policy") != "none"
        return self.target in configs or self.verb not in ("fetch", "CONSUMER.RESET", "publish", "batch")


def parse(text: str) -> list[Step]:
    return [Step(*step) for step in json.loads(text)]


def generate(seed: int, place: Place) -> list[Step]:
    author = Author(random.Random(seed), place)
    steps = [author.create(stream) for stream in author.streams]
    for _ in range(author.chance.choice([15, 30, 50])):
        [write] = author.chance.choices(list(author.weights), list(author.weights.values()))
        steps.append(write(author.chance.choice(author.streams)))
    return steps


class Author:
    """Gives a session some of the features only, so that one frequent difference does not end them all."""

    def __init__(self, chance: random.Random, place: Place) -> None:
        self.chance, self.place = chance, place
        self.streams = STREAMS[: chance.choice([1, 1, 1, 2])]
        self.sent: collections.Counter[str] = collections.Counter()
        self.consumers: list[str] = []
        self.configs: dict[str, Document] = {}
        self.has_limits, self.has_headers, self.has_push = (chance.random() < share for share in (0.6, 0.5, 0.3))
        self.weights: dict[Callable[[str], Step], int] = {
            self.publish: 14,
            self.consumer: 3,
            self.fetch: 7,
            self.ack: 7,
        }
        optional = {self.update: 2, self.change: 2, self.purge: 2, self.delete: 2, self.get: 4, self.reload: 1}
        optional |= {self.reset: 1, self.administer: 2, self.messaging: 15}
        # Whether a message is pushed before the next one of its batch removes it is a race.
        optional |= {} if self.has_push else {self.batch: 3}
        self.weights |= {write: weight for write, weight in optional.items() if chance.random() < 0.45}

    def some(self, share: float, **choices: Sequence[object]) -> Document:
        return {key: self.chance.choice(values) for key, values in choices.items() if self.chance.random() < share}

    def one(self, *choices: Document) -> Document:
        return self.chance.choice(choices)

    def subject(self, stream: str) -> str:
        return f"{stream.lower()}.{self.chance.choice('xxyz')}.{self.chance.choice('001')}"

    def pattern(self, stream: str) -> str:
        wildcard = self.chance.choice(["x.*", "y.>", "*.0", "*.1", ">"])
        return self.chance.choice([self.subject(stream), f"{stream.lower()}.{wildcard}"])

    def seq(self, stream: str) -> int:
        return int(self.configs[stream].get("first_seq", 1)) + self.chance.randint(0, self.sent[stream])

    def filters(self, stream: str) -> Document:
        first, second = self.pattern(stream), self.pattern(stream)
        return self.one({}, {}, {"filter_subject": first}, {"filter_subjects": [first, second]})

    def some_consumer(self, stream: str) -> str:
        return self.chance.choice([name for name in self.consumers if name.startswith(stream)] or [f"{stream}.c0"])

    def limits(self) -> Document:
        if not self.has_limits:
            return {}
        limits = self.some(0.35, max_msgs=[-1, 1, 3, 8], max_bytes=[-1, 150, 400, 1000], discard=["old", "new"])
        limits |= self.some(0.35, max_msgs_per_subject=[-1, 1, 2, 3])
        if limits.get("discard") == "new" and limits.get("max_msgs_per_subject", 0) > 0:
            limits |= self.some(0.5, discard_new_per_subject=[True])
        return limits | self.some(0.08, max_msg_size=[-1, 150], max_consumers=[1, 2], max_age=[0, HOUR])

    def options(self, stream: str) -> Document:
        transform = {"src": f"{stream.lower()}.z.*", "dest": stream.lower() + ".y.{{wildcard(1)}}"}
        options = self.some(0.07, subject_transform=[transform], metadata=[{"k": "v"}], compression=["s2"])
        options |= self.some(0.07, consumer_limits=[{"max_ack_pending": 2}, {"inactive_threshold": HOUR}])
        return options | (self.some(0.5, num_replicas=self.place.replicas) if self.place.replicas[1:] else {})

    def create(self, stream: str) -> Step:
        config = self.limits() | self.options(stream) | self.some(0.9, allow_direct=[True], allow_atomic=[True])
        config |= self.some(0.4, retention=["interest", "workqueue"], storage=["memory"])
        config |= self.some(0.05, first_seq=[100, 2**32 - 5])
        if self.has_headers:
            config |= self.some(0.85, allow_rollup_hdrs=[True], allow_msg_ttl=[True])
        elif "retention" not in config and "discard" not in config:
            config |= self.some(0.15, allow_msg_counter=[True])
        self.configs[stream] = config
        return Step("create", stream, config)

    def update(self, stream: str) -> Step:
        patch = self.limits() | self.options(stream) | self.some(0.15, retention=["limits", "interest"])
        patch |= self.some(0.05, allow_direct=[True, False], allow_atomic=[True, False], allow_msg_ttl=[True, False])
        return Step("update", stream, patch | self.some(0.02, sealed=[True], deny_delete=[True], deny_purge=[True]))

    def headers(self, stream: str) -> Document:
        choices: dict[str, Sequence[object]] = {
            "Nats-Expected-Last-Sequence": [0, self.sent[stream], self.seq(stream)],
            "Nats-Expected-Last-Subject-Sequence": [0, self.seq(stream)],
            "Nats-Expected-Last-Msg-Id": ["i0", "i1"],
            "Nats-Expected-Stream": [stream, stream, "X"],
            "Nats-Rollup": ["sub", "sub", "sub", "all"],
            "Nats-TTL": ["1h", "never"],
            "Colour": ["red"],
        }
        headers = self.some(0.08, **choices) | self.some(0.25, **{"Nats-Msg-Id": ["i0", "i1", "i2", "i3"]})
        if "Nats-Expected-Last-Subject-Sequence" in headers:
            headers |= self.some(0.4, **{"Nats-Expected-Last-Subject-Sequence-Subject": [self.pattern(stream)]})
        return headers

    def publish(self, stream: str) -> Step:
        message: Document = {"subject": self.subject(stream)}
        if self.configs[stream].get("allow_msg_counter"):
            message["headers"] = {"Nats-Incr": self.chance.choice(["+1", "-3", "0", "9" * 22])}
        else:
            message |= self.some(0.97, size=[4, 4, 4, 20, 60, 200])
            message |= {"headers": self.headers(stream)} if self.has_headers else {}
        self.sent[stream] += 1
        return Step("publish", stream, message)

    def batch(self, stream: str) -> Step:
        messages = [self.publish(stream).body for _ in range(self.chance.randint(1, 4))]
        return Step("batch", stream, {"messages": messages} | self.some(0.3, commit=["eob"]))

    def purge(self, stream: str) -> Step:
        extent = self.one({}, {"keep": self.chance.randint(1, 3)}, {"seq": self.seq(stream)})
        return Step("STREAM.PURGE", stream, extent | self.some(0.6, filter=[self.pattern(stream)]))

    def delete(self, stream: str) -> Step:
        return Step("STREAM.MSG.DELETE", stream, {"seq": self.seq(stream)} | self.some(0.8, no_erase=[True]))

    def get(self, stream: str) -> Step:
        seq, pattern = self.seq(stream), self.pattern(stream)
        if self.chance.random() < 0.6:
            following = {"seq": seq, "next_by_subj": pattern}
            request = self.one({"seq": seq}, {"last_by_subj": pattern}, following, {"start_time": PAST})
            return Step(self.chance.choice(["STREAM.MSG.GET", "direct"]), stream, request)
        run = self.some(1, seq=[seq], batch=[1, 2, 9]) | self.some(0.4, next_by_subj=[pattern], max_bytes=[1, 100])
        lasts = {"multi_last": [pattern, self.pattern(stream)]} | self.some(0.3, up_to_seq=[seq], batch=[1, 2])
        return Step("direct", stream, self.one(run, lasts))

    def consumer(self, stream: str) -> Step:
        name, config = f"{stream}.{self.chance.choice(CONSUMERS)}", self.filters(stream)
        if self.configs[stream].get("retention") != "workqueue" or self.chance.random() < 0.1:
            config |= self.some(0.4, ack_policy=["all", "none"])
            config |= self.one(
                *[self.some(0.4, deliver_policy=["last", "new", "last_per_subject"])] * 6,
                {"deliver_policy": "by_start_sequence", "opt_start_seq": self.seq(stream)},
                {"deliver_policy": "by_start_time", "opt_start_time": self.chance.choice([PAST, FUTURE])},
            )
        if config.get("ack_policy") != "none":
            config |= self.some(0.25, max_deliver=[1, 2, 3], max_ack_pending=[1, 3, -1])
        config |= self.some(0.07, headers_only=[True], mem_storage=[True], num_replicas=[1, 3], max_batch=[2])
        self.consumers.append(name)
        return Step("consumer", name, config | self.some(0.5 * self.has_push, deliver_subject=[f"push.{name}"]))

    def change(self, stream: str) -> Step:
        filters = {"filter_subject": "", "filter_subjects": None} | self.filters(stream)
        limits = self.some(0.5, max_deliver=[-1, 1, 3], max_ack_pending=[1, 5])
        others = self.some(0.2, description=["d"], headers_only=[True], ack_policy=["all"], max_waiting=[5])
        return Step("change", self.some_consumer(stream), self.one(filters, limits, others))

    def fetch(self, stream: str) -> Step:
        if not any(name.startswith(stream) for name in self.consumers):
            return self.consumer(stream)
        return Step("fetch", self.some_consumer(stream), self.some(0.8, batch=[2, 3, 10]))

    def ack(self, stream: str) -> Step:
        body = self.some(0.6, index=range(1, 9), word=["", "-NAK", "-NAK", "+TERM", "+WPI"])
        return Step("ack", self.some_consumer(stream), body)

    def reset(self, stream: str) -> Step:
        return Step("CONSUMER.RESET", self.some_consumer(stream), self.some(0.6, seq=[self.seq(stream)]))

    def administer(self, stream: str) -> Step:
        steps = [
            Step("CONSUMER.DELETE", self.some_consumer(stream), {}),
            Step("CONSUMER.INFO", self.some_consumer(stream), {}),
            Step("CONSUMER.NAMES", stream, {}),
            Step("STREAM.NAMES", "", self.some(0.5, subject=[self.pattern(stream)])),
            Step("create", self.chance.choice(STREAMS), {}),
            Step("INFO", "", {}),
        ]
        return self.chance.choice(steps)

    def reload(self, _stream: str) -> Step:
        settings = self.some(0.3, max_streams=[1, 2], max_consumers=[1, 2], max_ack_pending=[2, 100])
        settings |= self.some(0.3, deny_pub=[self.pattern("core")], deny_sub=[self.pattern("core")])
        mappings = [{f"{root}.z.*": root + ".x.{{wildcard(1)}}"} for root in ("a", "core")]
        return Step("reload", "", settings | self.some(0.4, mappings=mappings))

    def messaging(self, _stream: str) -> Step:
        client, sid = self.chance.choice(CLIENTS), {"sid": self.chance.randrange(4)}
        # Which member of a group gets a message is chance, so none leaves after a number of them.
        kind = self.one({}, {}, {"queue": self.chance.choice("qr")}, {"max": self.chance.randint(1, 2)})
        message = {"subject": self.subject("core")} | self.some(0.4, request=[True], headers=[{"Colour": "red"}])
        subscribe = Step("sub", client, sid | kind | {"subject": self.pattern("core")})
        return self.chance.choices([subscribe, Step("unsub", client, sid), Step("pub", client, message)], [4, 1, 5])[0]
