"""Plays one session on one site, and reads the state of its streams and consumers."""

import collections
import contextlib
import itertools
import json
from collections.abc import Callable

from moving.servers import Document, wait_for

from . import messaging
from .answers import content, delivery, document
from .connection import Connection, flush, pass_markers, settle
from .sessions import CONSUMERS, HOUR, STREAMS, Step
from .site import Site

READS = ("direct", "INFO", "STREAM.MSG.GET", "STREAM.NAMES", "CONSUMER.INFO", "CONSUMER.NAMES")


class Player:
    def __init__(self, site: Site, seconds: float, stack: contextlib.ExitStack) -> None:
        """`seconds`: after which a request has no answer. `stack` closes the connections."""

        def connect(port: int, login: Document) -> Connection:
            connection = Connection(port, login)
            stack.enter_context(connection.socket)
            return connection

        self.site, self.place, self.count = site, site.place, 0
        self.seconds = self.patience = seconds
        self.connections = {name: connect(port, self.place.client) for name, port in site.ports.items()}
        self.client = self.listener = self.connections["s0"]
        near = [connect(self.client.port, self.place.client) for _ in range(2)]
        self.messaging = messaging.Messaging([*near, connect([*site.ports.values()][-1], self.place.owner)])
        self.configs: dict[str, Document] = {}
        self.leaders: dict[str, str | None] = {}
        self.room: dict[str, int] = {}
        self.stored: dict[tuple[str, int], Document] = {}
        self.unacked: dict[str, list[str]] = collections.defaultdict(list)
        self.pushed: dict[str, list[Document]] = collections.defaultdict(list)
        self.clear()
        for stream, consumer in itertools.product(STREAMS, CONSUMERS):
            self.listener.send(f"SUB push.{stream}.{consumer} {stream}.{consumer}")
        self.settle()

    def clear(self) -> None:
        def is_empty() -> bool:
            names = self.api("STREAM.NAMES")
            for stream in names.get("streams") or []:
                self.api(f"STREAM.DELETE.{stream}")
            return "error" not in names and names.get("total") == 0

        self.settle()
        wait_for("a JetStream without streams", is_empty)
        if self.site.settings:
            self.site.reload({})

    def settle(self) -> None:
        settle(self.connections.values())

    def ask(self, subject: str, data: str, headers: Document | None = None) -> Document:
        return document(self.client.take(self.client.request(subject, data, headers), self.seconds))

    def api(self, call: str, request: Document | None = None) -> Document:
        return self.ask(f"{self.place.api}.{call}", json.dumps(request) if request else "")

    def play(self, step: Step) -> Document:
        self.pushed.clear()
        self.seconds = self.patience if step.has_responder(self.configs) else self.patience / 15
        if self.place.replicas:
            self.client = self.connections["s1" if self.leaders.get(step.stream) == "s0" else "s0"]
        if step.verb in messaging.VERBS:
            return self.messaging.play(step)
        if step.verb.isupper():
            answer = self.api(f"{step.verb}.{step.target}".rstrip("."), step.body)
            if step.verb == "CONSUMER.DELETE" and answer.get("success"):
                self.configs.pop(step.target, None)
                self.unacked.pop(step.target, None)
                self.settle()
            if step.verb == "CONSUMER.RESET" and "deliver_subject" in answer.get("config", {}):
                # Its counts race with the pushes that follow.
                return {"reset_seq": answer["reset_seq"]}
            return answer
        verbs: list[Callable[[str, Document], Document]] = [self.create, self.update, self.consumer, self.change]
        verbs += [self.reload, self.publish, self.batch, self.direct, self.fetch, self.ack]
        return {verb.__name__: verb for verb in verbs}[step.verb](step.target, step.body)

    def create(self, stream: str, body: Document, call: str = "CREATE") -> Document:
        config = {"name": stream, "subjects": [f"{stream.lower()}.>"]} | self.place.stream | body
        return self.configured(stream, config, self.api(f"STREAM.{call}.{stream}", config))

    def update(self, stream: str, patch: Document) -> Document:
        answer = self.create(stream, self.configs.get(stream, {}) | patch, "UPDATE")
        if "num_replicas" in patch and "config" in answer:
            wait_for("the replicas of a stream", lambda: self.is_scaled(stream))
            self.settle()
        return answer

    def is_scaled(self, stream: str) -> bool:
        def is_complete(info: Document) -> bool:
            group = info.get("cluster", {})
            wanted = info.get("config", {}).get("num_replicas") or self.configs[stream]["num_replicas"]
            current = [peer["current"] for peer in group.get("replicas", [])]
            return (
                "leader" in group
                and all(current)
                and len(current) + 1 in (wanted, self.configs[stream]["num_replicas"])
            )

        calls = [f"STREAM.INFO.{stream}"] + [f"CONSUMER.INFO.{name}" for name in self.configs if f"{stream}." in name]
        return all(is_complete(self.api(call)) for call in calls)

    def consumer(self, name: str, body: Document) -> Document:
        stream, durable = name.split(".")
        config = {"durable_name": durable, "ack_policy": "explicit", "ack_wait": HOUR} | body
        answer = self.api(f"CONSUMER.CREATE.{name}", {"stream_name": stream, "config": config})
        return self.configured(name, config, answer)

    def change(self, name: str, patch: Document) -> Document:
        return self.consumer(name, self.configs.get(name, {}) | patch)

    def configured(self, name: str, config: Document, answer: Document) -> Document:
        if "config" not in answer or "error" in answer:
            return answer
        self.configs[name] = config
        self.settle()
        # The counts in this answer race with what the change sets off. `state` has them when that is over.
        return {"config": answer["config"]}

    def reload(self, _target: str, settings: Document) -> Document:
        verdicts = self.site.reload(settings)
        self.settle()
        self.messaging.settle()
        return {"verdicts": verdicts} | self.messaging.errors()

    def publish(self, _stream: str, message: Document) -> Document:
        self.count += 1
        size = message.get("size", 0)
        return self.ask(message["subject"], str(self.count).ljust(size, ".")[:size], message.get("headers"))

    def batch(self, stream: str, body: Document) -> Document:
        """The first answer that is more than a receipt."""
        batch = f"b{self.count}"
        for seq, message in enumerate(body["messages"], 1):
            headers = message.get("headers", {}) | {"Nats-Batch-Id": batch, "Nats-Batch-Sequence": seq}
            if seq == len(body["messages"]):
                headers["Nats-Batch-Commit"] = body.get("commit", "1")
            if (answer := self.publish(stream, message | {"headers": headers})) != {"status": ""}:
                return answer | {"answered_at": seq}
        return {}

    def direct(self, stream: str, request: Document) -> Document:
        inbox, messages = self.client.request(f"{self.place.api}.DIRECT.GET.{stream}", json.dumps(request)), []
        while message := self.client.take(inbox, self.seconds):
            messages.append(content(message))
            if message.status or "Nats-Num-Pending" not in message.headers:
                break
        return {"messages": messages or [document(None)]}

    def fetch(self, name: str, body: Document) -> Document:
        inbox, request = self.client.listen(), {"batch": 1, "no_wait": True} | body
        if request["batch"] > self.room.get(name, request["batch"]):
            # At `max_ack_pending` even a request with `no_wait` waits.
            request["expires"] = int(self.patience / 20 * 10**9)
        pass_markers([(other, self.client) for other in self.connections.values() if other is not self.client])
        self.client.publish(f"{self.place.api}.CONSUMER.MSG.NEXT.{name}", json.dumps(request), reply=inbox)
        seen: Document = {"messages": [], "end": {}}
        for _ in range(request["batch"]):
            message = self.client.take(inbox, self.seconds)
            if not message or message.status:
                seen["end"] = content(message) if message else document(None)
                break
            seen["messages"].append(delivery(message))
            self.unacked[name].append(message.reply)
        self.client.send(f"UNSUB {inbox}")
        return seen

    def ack(self, name: str, body: Document) -> Document:
        if not (held := self.unacked[name]):
            return {}
        return self.ask(held.pop(body.get("index", 0) % len(held)), body.get("word", "+ACK"))

    def state(self) -> Document:
        self.seconds, details = self.patience, json.dumps({"deleted_details": True, "subjects_filter": ">"})
        inboxes, state = {}, {}
        for name in self.configs:
            kind, request = ("STREAM", details) if name in STREAMS else ("CONSUMER", "")
            inboxes[name] = self.client.request(f"{self.place.api}.{kind}.INFO.{name}", request)
        for name, inbox in inboxes.items():
            info = document(self.client.take(inbox, self.seconds))
            state[name] = self.stream_state(name, info) if name in STREAMS else self.consumer_state(name, info)
        return state

    def stream_state(self, stream: str, info: Document) -> Document:
        if "state" not in info or "error" in info:
            return info
        self.leaders[stream], state = info.get("cluster", {}).get("leader"), dict(info["state"])
        span = range(state["first_seq"], state["last_seq"] + 1) if state["messages"] else range(0)
        seqs = [seq for seq in span if seq not in state.get("deleted", [])]
        for seq in seqs:
            if not self.stored.get((stream, seq)):
                self.stored[stream, seq] = self.api(f"STREAM.MSG.GET.{stream}", {"seq": seq}).get("message", {})
        return state | {"stored": {seq: self.stored[stream, seq] for seq in seqs}}

    def consumer_state(self, name: str, info: Document) -> Document:
        self.room.pop(name, None)
        if (limit := info.get("config", {}).get("max_ack_pending", 0)) > 0:
            self.room[name] = limit - info["num_ack_pending"]
        if "deliver_subject" in self.configs[name]:
            flush([self.listener])
            for message in self.listener.mail.pop(name, []):
                self.pushed[name].append(delivery(message))
                self.unacked[name].append(message.reply)
        return info | {"pushed": self.pushed[name]}
