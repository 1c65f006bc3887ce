"""What Leat has shown after a step and before it: the facts by which a difference is recognised."""

import re
from collections.abc import Iterator
from dataclasses import dataclass

from moving.servers import Document

from .places import Place
from .sessions import Step


@dataclass
class Moment:
    place: Place
    step: Step
    answer: Document
    configs: dict[str, Document]
    """Of streams and consumers, as they were asked for."""
    state: dict[str, Document]
    previous: "Moment | None"

    def history(self) -> Iterator["Moment"]:
        """From this one back."""
        yield self
        if self.previous:
            yield from self.previous.history()

    def config(self, name: str) -> Document:
        return self.configs.get(name, {})

    def retention(self, stream: str) -> str:
        return str(self.config(stream).get("retention", "limits"))

    def stored(self, stream: str) -> dict[int, Document]:
        return dict(self.state.get(stream, {}).get("stored", {}))

    def last_seq(self, stream: str) -> int:
        return int(self.state.get(stream, {}).get("last_seq", 0))

    def removed(self, stream: str) -> bool:
        """Whether this step has removed a message."""
        return bool(self.previous and self.previous.stored(stream).keys() - self.stored(stream).keys())

    def filters(self, consumer: str) -> list[str]:
        config = self.config(consumer)
        return config.get("filter_subjects") or [config.get("filter_subject") or ">"]

    def wanted(self, consumer: str) -> list[int]:
        """The stored messages that its filters match."""
        stored, filters = self.stored(consumer.partition(".")[0]), self.filters(consumer)
        return [seq for seq in stored if any(matches(pattern, stored[seq].get("subject", "")) for pattern in filters)]

    def has_header(self, name: str) -> bool:
        return any(name in message.get("headers", {}) for message in self.step.body.get("messages", [self.step.body]))

    def changes_filters(self) -> bool:
        name, before = self.step.target, self.previous
        return bool(
            before and name in before.configs and name in self.configs and before.filters(name) != self.filters(name)
        )


def matches(pattern: str, subject: str) -> bool:
    return bool(re.fullmatch(re.escape(pattern).replace(r"\*", "[^.]+").replace(">", ".+"), subject))
