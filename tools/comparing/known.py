"""The differences that the manual admits. Each row quotes its entry, and says where and when it shows."""

import itertools
import re
from collections.abc import Callable
from dataclasses import dataclass

from faults.machine import ROOT

from .answers import Difference
from .moment import Moment, matches
from .places import PLACES

MANUAL = ROOT / "src/cli/manual/compatibility.md"
# The path under which a step is judged before it is played, for those that break the reference.
NOT_PLAYED = "not played"
# The default of a consumer with acknowledgements.
MAX_ACK_PENDING = 1000


class Case:
    """A difference, with the stream or consumer that it is about."""

    def __init__(self, now: Moment, difference: Difference) -> None:
        self.now, self.step, (self.path, self.reference, self.leat) = now, now.step, difference
        self.name = self.path.split("/")[1] if self.path.startswith("state") else now.step.target
        self.stream = self.name.partition(".")[0]
        self.config, self.limits = now.config(self.name), now.config(self.stream)
        self.retention = now.retention(self.stream)
        self.history = [moment for moment in now.history() if moment.step.stream == self.stream]

    def after(self, verb: str, field: str = "") -> bool:
        return any(past.step.verb == verb and (not field or field in past.step.body) for past in self.history)

    def after_purge(self) -> bool:
        """To nats-server, a rollup is one too."""
        return self.after("STREAM.PURGE") or any(past.has_header("Nats-Rollup") for past in self.history)

    def after_nak(self) -> bool:
        return any(past.step.body.get("word") == "-NAK" and past.step.target == self.name for past in self.history)

    def may_have_given_up(self) -> bool:
        return self.after_nak() and any(past.config(self.name).get("max_deliver", 0) > 0 for past in self.history)

    def leat_has_more(self) -> bool:
        return bool(len(self.leat) > len(self.reference) if isinstance(self.leat, list) else self.leat > self.reference)

    def has_new_filters(self) -> bool:
        return any(past.changes_filters() and past.step.target.startswith(self.name) for past in self.history)


@dataclass(frozen=True)
class Known:
    quote: str
    paths: str
    """A regular expression that is found in the path of the difference."""
    applies: Callable[[Case], object]
    diverges: bool = True
    """The servers hold different things from there on, which ends the session."""


def no_message_between(case: Case) -> bool:
    low, high = sorted(seq - case.path.endswith("reset_seq") for seq in (case.reference, case.leat))
    lives = itertools.takewhile(lambda past: case.name in past.state, case.now.history())
    floors = [past.state[case.name].get("ack_floor", {}) for past in lives]
    # What lies before its start is not for it either.
    start = next((floor["stream_seq"] for floor in floors if floor.get("consumer_seq") == 0), 0)
    skipped = start if case.reference == 0 and case.config.get("deliver_policy") else 0
    return not any(max(low, skipped) < seq <= high for seq in case.now.wanted(case.name))


def began_beyond(case: Case) -> bool:
    starts = {"consumer": "opt_start_seq", "CONSUMER.RESET": "seq"}
    moves = (past for past in case.history if past.step.verb in starts and past.step.target.startswith(case.name))
    return any(past.step.body.get(starts[past.step.verb], 0) > past.last_seq(case.stream) + 1 for past in moves)


def redelivers_more(case: Case) -> bool:
    theirs, ours = (
        [entry.get("seq") for entry in side if entry.get("times", 0) > 1] for side in (case.reference, case.leat)
    )
    return bool(set(ours) - set(theirs))


def lost_last_filter(case: Case) -> bool:
    """In an interest stream, nats-server then takes the consumer's messages for unwanted."""
    changed = {past.step.target for past in case.history if past.changes_filters()}
    return case.retention == "interest" and any(
        case.now.filters(name) == [">"] for name in changed & case.now.configs.keys()
    )


def matched_twice(case: Case) -> bool:
    """When the message is removed, nats-server also takes it off twice."""
    subjects = {message.get("subject", "") for past in case.history for message in past.stored(case.stream).values()}
    # An interest stream may have removed it within the step.
    subjects |= {message.get("subject", "") for message in case.now.state.get(case.name, {}).get("pushed", [])}
    return any(sum(matches(pattern, subject) for pattern in case.now.filters(case.name)) > 1 for subject in subjects)


def became_interest(case: Case) -> bool:
    earlier = {past.retention(case.stream) for past in case.history if case.stream in past.configs}
    return case.retention == "interest" and "limits" in earlier


def kept_before_a_start(case: Case) -> bool:
    """Only nats-server has the message, and on Leat a consumer has begun behind it."""
    seq = int(case.path.rpartition("/")[2])

    def begins_behind(past: Moment) -> bool:
        policy, stored = past.step.body.get("deliver_policy"), past.stored(case.stream)
        if policy == "last_per_subject":
            return any(later > seq and stored[later].get("subject") == case.reference["subject"] for later in stored)
        return policy == "by_start_time" and seq <= past.answer.get("delivered", {}).get("stream_seq", 0)

    return case.retention == "interest" and case.leat is None and any(map(begins_behind, case.history))


def exceeds_lowered_limit(case: Case) -> bool:
    limit = next(
        (past.step.body.get("max_ack_pending") for past in case.now.history() if past.step.verb == "reload"), 0
    )
    consumers = (config for name, config in case.now.configs.items() if name.startswith(f"{case.stream}."))
    pending = (it.get("max_ack_pending", 0 if it.get("ack_policy") == "none" else MAX_ACK_PENDING) for it in consumers)
    return bool(limit) and any(most > limit for most in pending)


def has_rolled_up_before_acks(case: Case) -> bool:
    takes_all = any(
        name.startswith(f"{case.stream}.") and config.get("ack_policy") == "all"
        for past in case.history
        if past.has_header("Nats-Rollup") and past.removed(case.stream)
        for name, config in past.configs.items()
    )
    return takes_all and case.retention == "interest" and case.limits.get("num_replicas", 1) > 1


def is_awaited_despite_filters(case: Case) -> bool:
    """A consumer with new filters has more unacknowledged messages than those match."""
    changed = {past.step.target for past in case.history if past.changes_filters()} & case.now.configs.keys()
    return any(case.now.state[name]["num_ack_pending"] > len(case.now.wanted(name)) for name in changed)


def has_total_limit(case: Case) -> bool:
    return any(case.limits.get(key, 0) > 0 for key in ("max_msgs", "max_bytes"))


MESSAGES = r"^state/\w/(messages|stored/\d+)$"
UNACKED = r"/(num_ack_pending|num_redelivered)$"
DELIVERIES = r"/num_pending$|^answer/messages$|/pushed$"
OUTCOME = r"^answer/outcome$"

KNOWN = [
    Known(
        "may differ by numbers that have no message for it",
        r"/(delivered|ack_floor)/stream_seq$|/reset_seq$",
        no_message_between,
        diverges=False,
    ),
    Known(
        "Each purge and each start moves them up to the stream's first message",
        r"/ack_floor/consumer_seq$",
        lambda case: (
            any(past.removed(case.stream) for past in case.history) or (case.after_purge() and case.may_have_given_up())
        ),
        diverges=False,
    ),
    Known(
        "when `consumer_limits` of their stream are lowered",
        OUTCOME,
        lambda case: case.step.verb == "update" and "change to limits violates consumers" in case.reference,
    ),
    Known(
        "a removed message leaves those before it unacknowledged",
        f"{UNACKED}|/ack_floor/stream_seq$",
        lambda case: (
            case.config.get("ack_policy") == "all"
            and (case.now.removed(case.stream) or case.after("STREAM.PURGE", "filter"))
        ),
    ),
    Known(
        "a consumer with new filters gets what they match behind the last message",
        DELIVERIES + "|/delivered/stream_seq$",
        lambda case: case.now.changes_filters() and ("stream_seq" in case.path or case.leat_has_more()),
    ),
    Known(
        "or that were given up at `max_deliver`",
        r"/reset_seq$",
        lambda case: not case.step.body and case.reference > case.leat and case.may_have_given_up(),
    ),
    Known(
        "it may go back before the consumer's start",
        r"/reset_seq$",
        lambda case: not case.step.body and case.reference == 1 and case.config.get("deliver_policy", "all") != "all",
    ),
    Known(
        "may answer with a higher `reset_seq`",
        r"/reset_seq$",
        lambda case: not case.step.body and case.reference > case.leat,
        diverges=False,
    ),
    Known(
        "keeps an unacknowledged message when its consumer gets filters that do not match it",
        MESSAGES,
        lambda case: case.retention == "interest" and case.now.changes_filters(),
    ),
    Known(
        "a consumer does not wait for the acknowledgement of a removed message",
        UNACKED,
        lambda case: (
            case.reference > case.leat
            and case.now.removed(case.stream)
            and (case.has_new_filters() or "filter" in case.step.body or case.now.has_header("Nats-Rollup"))
        ),
    ),
    Known("the change to `retention: interest` removes what no consumer's filter matches", MESSAGES, became_interest),
    Known(
        "an acknowledgement of a message that a reset has passed",
        MESSAGES,
        lambda case: case.step.verb == "ack" and case.retention != "limits" and case.after("CONSUMER.RESET"),
    ),
    Known("a consumer that begins, or is reset to, beyond the last message", f"/num_pending$|{MESSAGES}", began_beyond),
    Known(
        "a fetch goes on past a removed message that `last_per_subject` had chosen",
        r"^answer/messages$",
        lambda case: (
            case.config.get("deliver_policy") == "last_per_subject"
            and case.leat_has_more()
            and any(past.removed(case.stream) for past in case.history)
        ),
    ),
    Known(
        "`num_pending` counts every message that is still to be delivered",
        r"/num_pending$",
        lambda case: (
            case.config.get("deliver_policy") == "last_per_subject"
            and (case.after_purge() or case.now.removed(case.stream) or case.after("CONSUMER.RESET"))
        ),
    ),
    Known(
        "a rollup in a full stream removes only what it replaces",
        MESSAGES,
        lambda case: case.now.has_header("Nats-Rollup") and has_total_limit(case),
    ),
    Known(
        "applies the limit per subject first",
        MESSAGES,
        lambda case: (
            case.step.verb == "update"
            and "max_msgs_per_subject" in case.step.body
            and case.step.body.keys() & {"max_msgs", "max_bytes"}
        ),
    ),
    Known(
        "a message that replaces another of its subject needs room only for the difference",
        OUTCOME,
        lambda case: (
            case.reference.startswith("10077")
            and case.leat == "ok"
            and (
                case.limits.get("max_msgs_per_subject", 0) > 0
                or ((case.step.verb == "batch" or case.now.place.replicas) and case.retention == "interest")
            )
        ),
    ),
    Known(
        "expects the last sequence of a wildcard subject that an earlier message of the batch matches",
        OUTCOME,
        lambda case: (
            case.step.verb == "batch"
            and "wrong last sequence" in case.leat
            and case.now.has_header("Nats-Expected-Last-Subject-Sequence-Subject")
        ),
    ),
    Known(
        "and that counts for `max_msg_size` and `max_bytes`",
        OUTCOME,
        lambda case: case.step.body.get("commit") == "eob" and case.leat.startswith(("10054", "10077 maximum bytes")),
    ),
    Known(
        "`multi_last` with an `up_to_seq` beyond the last message",
        r"^answer/messages",
        lambda case: case.step.body.get("up_to_seq", 0) > case.now.last_seq(case.stream),
        diverges=False,
    ),
    Known(
        'get "no responders". nats-server stays silent',
        r"^answer/(end/|messages/0/)?outcome$",
        lambda case: (
            (case.reference, case.leat) == ("no answer", "503") and not case.step.has_responder(case.now.configs)
        ),
        diverges=False,
    ),
    Known(
        "lists sequence 0 as deleted",
        r"/(num_)?deleted$",
        lambda case: case.leat is None and case.now.last_seq(case.stream) == 0,
        diverges=False,
    ),
    Known(
        "counts a message twice in `num_pending` if two filters match it",
        r"/num_pending$",
        matched_twice,
        diverges=False,
    ),
    Known(
        "does not notice new messages after the last filter of a consumer was removed",
        DELIVERIES,
        lambda case: case.has_new_filters() and case.now.filters(case.name) == [">"] and case.leat_has_more(),
    ),
    Known(
        "ends with 404 or 408 by chance",
        r"^answer/end/outcome$",
        lambda case: (
            case.now.place.replicas
            and (case.reference[:3], case.leat[:3]) == ("408", "404")
            and case.now.answer["messages"]
        ),
        diverges=False,
    ),
    Known(
        "a wrong `Nats-Expected-Last-Msg-Id` stops a replicated stream",
        NOT_PLAYED,
        lambda case: (
            case.step.verb == "publish"
            and case.limits.get("num_replicas", 1) > 1
            and case.now.has_header("Nats-Expected-Last-Msg-Id")
        ),
        diverges=False,
    ),
    Known(
        "may go on counting a consumer that it has refused",
        r"/consumer_count$",
        lambda case: (
            case.reference > case.leat and case.step.verb in ("consumer", "change") and "error" in case.now.answer
        ),
    ),
    Known(
        "an empty message does not end a pull through a service import",
        r"^answer/end/outcome$",
        lambda case: (
            case.now.place is PLACES["import"]
            and case.reference == "no answer"
            and any(not message["data"] for message in case.now.answer["messages"])
        ),
    ),
    Known(
        "lets an update make the filters of a work queue overlap",
        OUTCOME,
        lambda case: case.reference == "ok" and case.leat.startswith(("10099", "10100")) and case.config,
    ),
    Known(
        "a push consumer without acknowledgements does not inherit `max_ack_pending`",
        OUTCOME,
        lambda case: case.reference.startswith("10082") and "max_ack_pending" not in case.step.body,
    ),
    Known(
        "forgets a NAK until the ack wait is over",
        r"^answer/messages$",
        lambda case: case.step.verb == "fetch" and case.after_purge() and redelivers_more(case),
    ),
    Known(
        "goes on counting purged messages in `num_pending`",
        r"/num_pending$",
        lambda case: (
            case.reference > case.leat
            and case.after_purge()
            and (case.now.filters(case.name) != [">"] or case.has_new_filters())
        ),
        diverges=False,
    ),
    Known(
        "does not push into the room that a purge has made",
        r"/pushed$",
        lambda case: case.leat_has_more() and case.after_purge() and case.now.removed(case.stream),
    ),
    Known(
        "may move `ack_floor` past unacknowledged messages",
        r"/ack_floor/stream_seq$",
        lambda case: (
            case.reference > case.leat
            and (case.after("STREAM.MSG.DELETE") or case.after_purge())
            and case.now.state[case.name]["num_ack_pending"]
        ),
        diverges=False,
    ),
    Known(
        "and an interest stream drops them",
        r"^state/\w/(messages|last_seq|stored/\d+)$",
        lambda case: case.step.verb in ("publish", "batch") and lost_last_filter(case),
    ),
    Known(
        "count for the maximum of `UNSUB` together with all others",
        r"^answer/(near|beside) \d$",
        lambda case: (
            case.now.place is PLACES["import"]
            and case.leat is None
            and any(
                "max" in past.step.body and case.path.endswith(f"{past.step.target} {past.step.body['sid']}")
                for past in case.now.history()
            )
        ),
    ),
    Known(
        "a purge of a stream that never had a message",
        r"/first_seq$",
        lambda case: (case.reference, case.leat) == (0, 1) and case.after("STREAM.PURGE"),
        diverges=False,
    ),
    Known(
        "the header that a service import adds does not count for `max_msg_size`",
        f"{OUTCOME}|^answer/answered_at$",
        lambda case: (
            case.now.place is PLACES["import"]
            and case.step.verb == "batch"
            and max(case.limits.get(key, 0) for key in ("max_msg_size", "max_bytes")) > 0
            and (
                case.leat_has_more()
                if "answered_at" in case.path
                else case.reference.startswith(("10054", "10077 maximum bytes"))
            )
        ),
    ),
    Known(
        "an acknowledgement for a consumer that takes none gets no answer",
        OUTCOME,
        lambda case: (
            case.now.place is PLACES["domain"]
            and (case.step.verb, case.reference, case.leat) == ("ack", "503", "no answer")
            and case.config.get("ack_policy") == "none"
        ),
        diverges=False,
    ),
    Known(
        "keeps having no `max_ack_pending` through an update",
        r"/config/max_ack_pending$",
        lambda case: case.leat is None and case.config.get("ack_policy") == "none",
        diverges=False,
    ),
    Known(
        "a delivery that a limit has made room for",
        r"/pushed/\d+/num_pending$",
        lambda case: case.step.verb == "publish" and case.now.removed(case.stream) and case.leat == case.reference + 1,
        diverges=False,
    ),
    Known(
        "exceeds the limits of both its subject and its stream",
        OUTCOME,
        lambda case: case.now.place.replicas and case.reference.startswith("10077") and "per subject" in case.leat,
        diverges=False,
    ),
    Known(
        "it names `max_msgs` for a replacement that exceeds `max_bytes`",
        OUTCOME,
        lambda case: (
            case.limits.get("num_replicas", 1) > 1
            and case.limits.get("max_msgs_per_subject", 0) > 0
            and case.reference.startswith("10077 maximum messages")
            and case.leat.startswith("10077 maximum bytes")
        ),
        diverges=False,
    ),
    Known(
        "it may also leave it before acknowledged ones",
        r"/ack_floor/",
        lambda case: (
            case.leat_has_more()
            and (case.may_have_given_up() or any(past.removed(case.stream) for past in case.history))
        ),
        diverges=False,
    ),
    Known(
        "nats-server goes by the delivery that is acknowledged",
        r"/(ack_floor|delivered)/consumer_seq$",
        lambda case: (
            (case.step.verb == "ack" or (case.after("ack") and case.after("CONSUMER.RESET") and case.leat_has_more()))
            and case.config.get("ack_policy") == "all"
            and (case.after_nak() or case.after("CONSUMER.RESET"))
        ),
    ),
    Known(
        "new filters then bring earlier messages",
        DELIVERIES,
        lambda case: (
            case.now.place.replicas
            and case.config.get("deliver_policy") == "last_per_subject"
            and case.has_new_filters()
            and not case.leat_has_more()
        ),
    ),
    Known(
        "those of nats-server keep its interest",
        r"^answer/replies$",
        lambda case: (
            not case.reference
            and case.leat[0].get("status") == "503"
            and any(past.step.verb == "reload" and past.step.body.get("deny_sub") for past in case.now.history())
        ),
    ),
    Known(
        "sealing a replicated stream of counters",
        OUTCOME,
        lambda case: case.step.body.get("sealed") and "counter stream cannot use discard new" in case.reference,
    ),
    Known(
        "under a name in use is refused for the name",
        OUTCOME,
        lambda case: (case.reference[:5], case.leat[:5]) == ("10027", "10058"),
        diverges=False,
    ),
    Known(
        "the acknowledgement of a message that a limit has removed is confirmed",
        OUTCOME,
        lambda case: (
            (case.step.verb, case.reference, case.leat) == ("ack", "no answer", "ok")
            and case.after("CONSUMER.RESET")
            and any(past.removed(case.stream) for past in case.history)
        ),
        diverges=False,
    ),
    Known(
        "may leave a fetch empty once that is removed",
        r"^answer/messages$",
        lambda case: case.step.verb == "fetch" and not case.reference and matched_twice(case),
    ),
    Known(
        "it also goes on counting deleted ones then",
        r"/num_pending$",
        lambda case: (
            case.has_new_filters()
            and case.now.filters(case.name) == [">"]
            and case.now.removed(case.stream)
            and case.reference > case.leat
        ),
    ),
    Known(
        "forgets a NAK until the ack wait is over",
        r"/pushed$",
        lambda case: case.step.body.get("word") == "-NAK" and case.after_purge() and redelivers_more(case),
    ),
    Known(
        "forgets a NAK until the ack wait is over",
        r"/num_ack_pending$",
        lambda case: (
            case.step.verb in ("fetch", "ack")
            and case.after_purge()
            and case.may_have_given_up()
            and case.reference > case.leat
        ),
    ),
    Known(
        "when such a stream with interest retention loses replicas",
        r"/first_seq$",
        lambda case: (
            (case.reference, case.leat, case.retention) == (1, 0, "interest") and case.after("update", "num_replicas")
        ),
        diverges=False,
    ),
    Known(
        "a consumer without acknowledgements above `max_ack_pending`",
        OUTCOME,
        lambda case: (case.reference[:5], case.leat, case.config.get("ack_policy")) == ("10121", "ok", "none"),
    ),
    Known(
        "So does any with `last`",
        DELIVERIES,
        lambda case: (
            case.config.get("deliver_policy") == "last" and case.has_new_filters() and not case.leat_has_more()
        ),
    ),
    Known(
        "in a replicated consumer with `last_per_subject`",
        r"/ack_floor/",
        lambda case: (
            case.now.place.replicas and case.config.get("deliver_policy") == "last_per_subject" and case.reference == 0
        ),
    ),
    Known(
        "changes a fixed setting and makes filters of a work queue overlap",
        OUTCOME,
        lambda case: case.reference.startswith("10100") and re.match("10012 .*can not (be )?update", case.leat),
        diverges=False,
    ),
    Known(
        "may ignore the NAK of a delivery from before a reset",
        r"^answer/messages$",
        lambda case: case.after("CONSUMER.RESET") and case.after_nak() and redelivers_more(case),
    ),
    Known(
        "may show the old one for seconds",
        r"^state/\w\.\w+/config/num_replicas$",
        lambda case: case.step.verb == "update" and case.step.body.get("num_replicas") == case.leat,
    ),
    Known(
        "never finishes adding replicas",
        NOT_PLAYED,
        lambda case: (
            case.step.verb == "update"
            and case.step.body.get("num_replicas", 0) > case.limits.get("num_replicas", 1)
            and exceeds_lowered_limit(case)
        ),
        diverges=False,
    ),
    Known(
        "goes on behind the `ack_floor` that the consumer shows",
        r"/reset_seq$",
        lambda case: (
            not case.step.body and case.leat_has_more() and any(past.removed(case.stream) for past in case.history)
        ),
    ),
    Known(
        "only where that overlaps the filters, and then possibly further",
        r"/num_ack_pending$",
        lambda case: (
            case.step.verb == "STREAM.PURGE"
            and "filter" in case.step.body
            and case.has_new_filters()
            and case.leat_has_more()
        ),
    ),
    Known("keeps no message for a consumer that begins behind it", r"^state/\w/stored/\d+$", kept_before_a_start),
    Known(
        "its replicas of an interest stream may drop them",
        r"^state/\w/messages$|/num_pending$",
        lambda case: has_rolled_up_before_acks(case) and case.leat_has_more(),
    ),
    Known(
        "forgets a NAK until the ack wait is over",
        r"^answer/messages$",
        # The message that is not given up still counts for `max_ack_pending`.
        lambda case: case.after_purge() and case.may_have_given_up() and case.leat_has_more(),
    ),
    Known(
        "when its leader moves to a new replica",
        r"/config/inactive_threshold$",
        lambda case: (
            case.leat is None
            and case.reference == case.limits.get("consumer_limits", {}).get("inactive_threshold")
            and case.after("update", "num_replicas")
        ),
    ),
    Known(
        "stops a stream with a high `first_seq` for minutes",
        NOT_PLAYED,
        lambda case: case.limits.get("storage") == "memory" and case.step.body.get("up_to_seq", 0) > 1_000_000,
        diverges=False,
    ),
    Known(
        "deliveries may count messages of the old filters",
        r"/pushed/\d+/num_pending$",
        lambda case: case.step.verb == "CONSUMER.RESET" and case.has_new_filters() and not case.leat_has_more(),
        diverges=False,
    ),
    Known(
        "keeps an unacknowledged message when its consumer gets filters that do not match it",
        r"^state/\w/messages$",
        # It shows only when the other consumers have acknowledged.
        lambda case: case.retention == "interest" and case.leat_has_more() and is_awaited_despite_filters(case),
    ),
    Known(
        "or at times while it has replicas and a consumer",
        r"/first_seq$",
        lambda case: (
            (case.reference, case.leat, case.retention) == (1, 0, "interest")
            and case.limits.get("num_replicas", 1) > 1
            and case.after("consumer")
        ),
        diverges=False,
    ),
    Known(
        "keeps having no `max_ack_pending` through an update",
        r"^answer/end/outcome$",
        # A fetch beyond that limit is played with an expiry, and so only on nats-server.
        lambda case: (
            (case.reference[:3], case.leat[:3], case.config.get("ack_policy")) == ("408", "404", "none")
            and 0 < case.limits.get("consumer_limits", {}).get("max_ack_pending", 0) < case.step.body.get("batch", 1)
        ),
        diverges=False,
    ),
    Known(
        "nats-server moves them with a rollup too",
        r"/ack_floor/stream_seq$",
        lambda case: case.reference > case.leat and case.now.has_header("Nats-Rollup") and case.may_have_given_up(),
    ),
    Known(
        "which a reset then skips",
        r"/delivered/stream_seq$",
        lambda case: (
            case.step.verb == "CONSUMER.RESET"
            and not case.step.body
            and case.reference > case.leat
            and (case.after("STREAM.MSG.DELETE") or case.after_purge())
        ),
    ),
    Known(
        "leaves `first_seq` on a purged message",
        r"/first_seq$",
        lambda case: (
            (case.step.verb, case.retention) == ("STREAM.PURGE", "interest")
            and case.reference < case.step.body.get("seq", 0) < case.leat
        ),
    ),
]


def explain(now: Moment, difference: Difference) -> Known | None:
    case = Case(now, difference)
    return next((known for known in KNOWN if re.search(known.paths, case.path) and known.applies(case)), None)


def unlisted() -> list[str]:
    """The quotes that the manual does not have."""
    text = " ".join(MANUAL.read_text().lower().split())
    return [known.quote for known in KNOWN if known.quote.lower() not in text]
