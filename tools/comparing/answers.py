"""What of an answer is compared, and where two differ."""

import base64
import json
from collections.abc import Iterator
from typing import Any, NamedTuple

from moving.servers import Document

from .connection import Message, parse_headers

# What also differs between two runs of one program: times, the choice of servers, and counts of the tool's own polling.
CHANCE = {"created", "ts", "time", "first_ts", "last_ts", "last_active", "Nats-Time-Stamp", "cluster", "api"}


class Difference(NamedTuple):
    path: str
    reference: Any
    leat: Any


def document(message: Message | None) -> Document:
    if not message:
        return {"status": "no answer"}
    if message.data.startswith("{"):
        return dict(json.loads(message.data))
    return {"status": message.status + message.data}


def content(message: Message) -> Document:
    if message.status:
        return {"status": message.status, "headers": message.headers}
    return {"headers": message.headers, "data": message.data}


def delivery(message: Message) -> Document:
    if not message.reply.startswith("$JS.ACK."):
        return content(message)
    times, seq, consumer_seq, _, pending = map(int, message.reply.split(".")[-5:])
    numbers = {"seq": seq, "times": times, "consumer_seq": consumer_seq, "num_pending": pending}
    return numbers | {"subject": message.subject} | content(message)


def plain(value: Any, key: str = "") -> Any:
    """Without what is chance."""
    if key == "hdrs":
        return plain(parse_headers(base64.b64decode(value).decode())[1])
    if key == "Nats-Request-Info":
        return json.loads(value).get("acc")
    if isinstance(value, dict):
        return {name: plain(part, name) for name, part in value.items() if name not in CHANCE}
    return [plain(part) for part in value] if isinstance(value, list) else value


def differences(path: str, reference: Any, leat: Any) -> Iterator[Difference]:
    if reference == leat:
        return
    if isinstance(reference, dict) and isinstance(leat, dict):
        if outcome(reference) != outcome(leat):
            yield Difference(f"{path}/outcome", outcome(reference), outcome(leat))
            return
        for key in reference | leat:
            yield from differences(f"{path}/{key}", reference.get(key), leat.get(key))
    elif isinstance(reference, list) and isinstance(leat, list) and seqs(reference) == seqs(leat):
        for index, pair in enumerate(zip(reference, leat, strict=True)):
            yield from differences(f"{path}/{index}", *pair)
    else:
        yield Difference(path, reference, leat)


def seqs(items: list[Any]) -> list[int | None]:
    return [item.get("seq") if isinstance(item, dict) else None for item in items]


def outcome(answer: Document) -> str:
    if error := answer.get("error"):
        return f"{error.get('err_code')} {error.get('description')} ({error.get('code')})"
    return answer.get("status") or "ok"
