"""Plays a session on both programs, step by step, up to the first difference that is not known."""

import contextlib
import re
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import TypeVar

from moving.servers import Document, Overdue

from .answers import Difference, differences, plain
from .known import NOT_PLAYED, Known, explain
from .moment import Moment
from .player import READS, Player
from .sessions import Step
from .site import Site

T = TypeVar("T")


@dataclass(frozen=True)
class Pace:
    """In seconds."""

    answer: float
    agreement: float
    """For what servers do after they have answered."""
    rest: float
    """After each step: two servers that are both late look as if they were done."""


BRISK, CALM, PATIENT = Pace(1.5, 0.3, 0), Pace(3, 1, 0.02), Pace(8, 4, 0.1)


@dataclass
class Result:
    played: list[Step] = field(default_factory=list)
    unknown: list[Difference] = field(default_factory=list)
    known: set[Known] = field(default_factory=set)

    def kind(self) -> str:
        """What differences of one cause tend to have in common. Empty without any."""
        if not self.unknown:
            return ""
        path, reference, leat = self.unknown[0]
        codes = f" {reference.split()[0]} or {leat.split()[0]}" if path.endswith("outcome") else ""
        verb = self.played[-1].verb if self.played else "start"
        return verb + " " + re.sub(r"/([AB](\.c\d)?|\d+|(near|beside|far)( \d)?)\b", "", path) + codes


class Stuck(Exception):
    """A site that cannot go on; the argument tells it as a difference."""


def compare(sites: list[Site], session: list[Step], pace: Pace) -> Result:
    """`sites`: that of the reference, then that of Leat."""
    result = Result()
    try:
        with contextlib.ExitStack() as stack:
            Comparison(sites, pace, stack).play(session, result)
    except Stuck as stuck:
        result.unknown = list(stuck.args)
    return result


class Comparison:
    def __init__(self, sites: list[Site], pace: Pace, stack: contextlib.ExitStack) -> None:
        def begin(site: Site) -> Player:
            if not site.processes:
                site.start()
            return Player(site, pace.answer, stack)

        self.sites, self.pace = sites, pace
        self.players = dict(zip(sites, self.on_both(begin), strict=True))

    def on_both(self, action: Callable[[Site], T]) -> list[T]:
        results = []
        for site in self.sites:
            try:
                results.append(action(site))
                site.check_running()
            except (Overdue, OSError) as error:
                # A process closes its connections before it has an exit code.
                time.sleep(1)
                site.check_running()
                site.stop()
                sides = [repr(error) if other is site else None for other in self.sites]
                raise Stuck(Difference("stuck", *sides)) from error
        return results

    def answers(self, step: Step) -> list[Document]:
        return self.on_both(lambda site: plain(self.players[site].play(step)))

    def play(self, session: list[Step], result: Result) -> None:
        moment = Moment(self.sites[1].place, Step("start", "", {}), {}, {}, {}, None)
        for step in session:
            if harm := explain(replace(moment, step=step, previous=moment), Difference(NOT_PLAYED, None, None)):
                result.known.add(harm)
                continue
            result.played.append(step)
            moment, verdicts = self.judge(step, moment)
            result.known |= {known for _, known in verdicts if known}
            if any(known.diverges for known in result.known):
                # What else differs after this step cannot be told from its consequences.
                return
            result.unknown = [difference for difference, known in verdicts if not known]
            if result.unknown:
                return

    def judge(self, step: Step, previous: Moment) -> tuple[Moment, list[tuple[Difference, Known | None]]]:
        answers = self.answers(step)
        time.sleep(self.pace.rest)
        pause, deadline = 0.002, time.monotonic() + self.pace.agreement
        while True:
            is_last = time.monotonic() > deadline
            states = self.on_both(lambda site: plain(self.players[site].state()))
            configs = dict(self.players[self.sites[1]].configs)
            moment = Moment(self.sites[1].place, step, answers[1], configs, states[1], previous)
            found = [*differences("answer", *answers), *differences("state", *states)]
            verdicts = [(difference, explain(moment, difference)) for difference in found]
            if is_last or all(known and not known.diverges for _, known in verdicts):
                return moment, verdicts
            time.sleep(pause)
            pause = min(2 * pause, self.pace.agreement / 3)
            if step.verb in READS:
                answers = self.answers(step)
