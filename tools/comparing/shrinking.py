"""Cuts a session down to what its difference needs."""

import collections
import time
from collections.abc import Callable, Iterator
from typing import Any

from .comparison import Result
from .sessions import Step

REQUIRED = ("subject", "sid", "messages", "src", "dest")


def shrink(result: Result, play: Callable[[list[Step]], Result], seconds: float) -> Result:
    deadline = time.monotonic() + seconds
    for cuts in (without_kinds, without_steps, without_fields, without_steps):
        index = 0
        while time.monotonic() < deadline and (trials := list(cuts(result.played))[index:]):
            if (trial := play(trials[0])).kind() == result.kind():
                result = trial
            else:
                index += 1
    return result


def without_kinds(session: list[Step]) -> Iterator[list[Step]]:
    words = collections.Counter(word for step in session[:-1] for word in (step.verb, step.target))
    for word, _ in words.most_common():
        yield [step for step in session[:-1] if word not in (step.verb, step.target)] + session[-1:]


def without_steps(session: list[Step]) -> Iterator[list[Step]]:
    for index in reversed(range(len(session) - 1)):
        yield session[:index] + session[index + 1 :]


def without_fields(session: list[Step]) -> Iterator[list[Step]]:
    for index, step in enumerate(session):
        for body in smaller(step.body):
            yield [*session[:index], step._replace(body=body), *session[index + 1 :]]


def smaller(value: Any) -> Iterator[Any]:
    if isinstance(value, dict):
        for key in value:
            if key not in REQUIRED:
                yield {other: part for other, part in value.items() if other != key}
            yield from (value | {key: part} for part in smaller(value[key]))
    elif isinstance(value, list):
        for index, item in enumerate(value):
            if len(value) > 1:
                yield value[:index] + value[index + 1 :]
            yield from ([*value[:index], part, *value[index + 1 :]] for part in smaller(item))
