"""Streams that live as long as their cluster, and whose every message is known.

Those of `leat-bench verify` last for one round. These give the servers something to copy, and show what is lost later.
"""

import base64
import contextlib
import json
import queue
import random
from collections.abc import Callable, Iterable

from .cluster import ANSWER_SECONDS, UNAVAILABLE, Cluster, Json, new_inbox
from .machine import attempts

STREAMS = 8
MESSAGE_BYTES = 64_000
# Requests that are under way together.
WINDOW = 32
# So many of the last messages of a stream, and as many others, are a sample.
SAMPLE = 16


class Ballast:
    def __init__(self, cluster: Cluster, replicas: int, megabytes: int) -> None:
        self.cluster = cluster
        self.noise = base64.b64encode(random.randbytes(2 * MESSAGE_BYTES)).decode()
        # The last number of each stream.
        self.ends = {f"BALLAST_{number}": 0 for number in range(STREAMS)}
        for name in self.ends:
            cluster.insist(f"STREAM.CREATE.{name}", {"name": name, "num_replicas": replicas})
        self.extend(-(-megabytes * 1_000_000 // (STREAMS * MESSAGE_BYTES)))

    def payload(self, stream: str, seq: int) -> str:
        start = random.Random(f"{stream} {seq}").randrange(MESSAGE_BYTES)
        return f"{stream} {seq} {self.noise[start : start + MESSAGE_BYTES]}"[:MESSAGE_BYTES]

    def extend(self, count: int) -> None:
        """Adds so many messages to each stream. Each has to get the next number, however often it is sent."""
        for stream, end in self.ends.items():

            def publish(seq: int, inbox: str, stream: str = stream) -> list[str]:
                head = f"NATS/1.0\r\nNats-Msg-Id: {seq}\r\nNats-Expected-Last-Sequence: {seq - 1}\r\n\r\n"
                sizes = f"{len(head)} {len(head) + MESSAGE_BYTES}"
                return [f"HPUB {stream} {inbox} {sizes}", head + self.payload(stream, seq)]

            for seqs in windows(range(end + 1, end + count + 1)):
                for seq, answer in self.exchange(f"{stream} stores messages", seqs, publish):
                    if answer.get("seq") != seq:
                        raise RuntimeError(f"{stream} has answered its message {seq} with {answer}")
            self.ends[stream] += count

    def check_sample(self, rng: random.Random) -> None:
        """Reads some messages from the leaders."""
        for stream, end in self.ends.items():
            seqs = range(1, end + 1)
            self.check(stream, "its leader", [*rng.sample(seqs, min(SAMPLE, end)), *seqs[-SAMPLE:]])

    def check_all(self) -> None:
        """Reads all messages from each replica, while that leads."""
        for stream, end in self.ends.items():
            for server in self.cluster.holders(stream):
                for seqs in windows(range(1, end + 1), 8 * WINDOW):
                    for _ in attempts(f"{server.name} stays the leader of {stream}", self.cluster.patience):
                        self.cluster.make_leader(stream, server)
                        self.check(stream, server.name, seqs)
                        if self.cluster.holders(stream)[0] is server:
                            break

    def check(self, stream: str, where: str, seqs: list[int]) -> None:
        def get(seq: int, inbox: str) -> list[str]:
            body = json.dumps({"seq": seq})
            return [f"PUB $JS.API.STREAM.MSG.GET.{stream} {inbox} {len(body)}", body]

        state, end = self.cluster.insist(f"STREAM.INFO.{stream}")["state"], self.ends[stream]
        if (state["messages"], state["last_seq"]) != (end, end):
            raise RuntimeError(
                f"{stream} has {state['messages']} of {end} messages on {where}, up to {state['last_seq']}"
            )
        for some in windows(seqs):
            for seq, answer in self.exchange(f"{stream} is read", some, get):
                if "message" not in answer:
                    raise RuntimeError(f"message {seq} of {stream} is lost on {where}: {answer.get('error')}")
                if base64.b64decode(answer["message"].get("data", "")) != self.payload(stream, seq).encode():
                    raise RuntimeError(f"message {seq} of {stream} has changed on {where}")

    def exchange(self, what: str, seqs: list[int], request: Callable[[int, str], list[str]]) -> list[tuple[int, Json]]:
        """The answers to requests for these numbers. From the first one that gets none, all are sent again."""
        answers: list[tuple[int, Json]] = []
        for number, _ in enumerate(attempts(what, self.cluster.patience)):
            inbox, open_seqs = new_inbox(), seqs[len(answers) :]
            server = self.cluster.servers[(seqs[0] + number) % len(self.cluster.servers)]
            got: dict[str, str] = {}
            with contextlib.suppress(OSError, queue.Empty), server.connect({}) as client:
                client.send(f"SUB {inbox}.* 1")
                for place, seq in enumerate(open_seqs):
                    client.send(*request(seq, f"{inbox}.{place}"))
                while len(got) < len(open_seqs):
                    got.update([client.messages.get(timeout=ANSWER_SECONDS * (number + 1))])
            for place, seq in enumerate(open_seqs):
                # "No responders" is no JSON.
                text = got.get(f"{inbox}.{place}", "")
                answer = json.loads(text) if text.startswith("{") else None
                if not answer or answer.get("error", {}).get("err_code") == UNAVAILABLE:
                    break
                answers.append((seq, answer))
            else:
                break
        return answers


def windows(seqs: Iterable[int], size: int = WINDOW) -> list[list[int]]:
    everything = list(seqs)
    return [everything[start : start + size] for start in range(0, len(everything), size)]
