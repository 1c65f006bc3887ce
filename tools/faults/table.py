"""The outcomes of one product as a Markdown table."""

from collections import Counter

from .kinds import CONTROL
from .trial import Outcome

HEAD = (
    "| Kind | Faults | Not counted | Acknowledged | Lost | Broken promises | Not recovered | Longest recovery |\n"
    "|---|---|---|---|---|---|---|---|"
)


def table(title: str, outcomes: dict[str, list[Outcome]]) -> str:
    everything = [outcome for kind, of_kind in outcomes.items() if kind != CONTROL for outcome in of_kind]
    rows = [row(kind, of_kind) for kind, of_kind in outcomes.items()]
    misses = Counter(
        (kind, outcome.misses[0]) for kind, of_kind in outcomes.items() for outcome in of_kind if outcome.misses
    )
    notes = [f"- `{kind}`, {count} not counted: {reason}" for (kind, reason), count in misses.items()]
    return "\n".join([f"### {title}", "", HEAD, *rows, row("**all**", everything), "", *notes]).rstrip() + "\n"


def row(kind: str, outcomes: list[Outcome]) -> str:
    """A trial that is not counted shows only if something has gone wrong in it."""
    counted = [outcome for outcome in outcomes if not outcome.misses]
    shown = [outcome for outcome in outcomes if not outcome.misses or outcome.is_bad()]
    recoveries = [outcome.recovery_seconds for outcome in shown if outcome.recovery_seconds is not None]
    broken = Counter(workload for outcome in shown for workload in outcome.broken_promises)
    results = [
        f"{sum(outcome.acknowledged for outcome in shown):,}",
        f"{sum(outcome.lost for outcome in shown):,}",
        ", ".join(f"{workload} {count}" for workload, count in sorted(broken.items())) or "0",
        str(sum(bool(outcome.failures) for outcome in shown)),
        f"{max(recoveries):.1f} s" if recoveries else "-",
    ]
    cells = [kind, str(len(counted)), str(len(outcomes) - len(counted)), *(results if shown else "-" * len(results))]
    return f"| {' | '.join(cells)} |"
