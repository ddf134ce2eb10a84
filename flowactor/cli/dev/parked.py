"""Tells the developer which runs the current code has parked, and which have recovered."""

from collections.abc import Iterator, Sequence
from textwrap import indent
from typing import Final

from flowactor.codec.escaping import escaped, escaped_block
from flowactor.protocol.run_views import RunView

LISTED_MAX: Final = 10
ADVICE: Final = (
    "Undo the edit to let parked runs continue. To end them instead, run:"
    " flowactor terminate --where status=parked"
)


class ParkedRuns:
    """Remembers the parked runs across reloads, so that only differences are reported."""

    def __init__(self) -> None:
        self._known: dict[str, RunView] = {}
        self._is_reminder_due = False

    def reloaded(self) -> None:
        """Make the next update also mention the runs that are still parked."""
        self._is_reminder_due = True

    def update(self, parked: Sequence[RunView]) -> list[str]:
        """Take the runs that are parked now, and return the messages to print."""
        before = self._known
        self._known = {run.run_id: run for run in parked}
        reasons = {run.run_id: run.reason for run in before.values()}
        # A run that is now parked for a different reason is reported again.
        new = [run for run in parked if reasons.get(run.run_id) != run.reason]
        still = [run for run in parked if reasons.get(run.run_id) == run.reason]
        released = [run for run in before.values() if run.run_id not in self._known]
        messages = []
        if released:
            messages.append(f"No longer parked: {_names(released)}")
        if still and self._is_reminder_due:
            messages.append(f"Still parked: {_names(still)}")
        if new:
            messages.append("\n".join(_describe(new)))
        self._is_reminder_due = False
        return messages


def _describe(runs: Sequence[RunView]) -> Iterator[str]:
    yield "1 open run is parked:" if len(runs) == 1 else f"{len(runs):,} open runs are parked:"
    for run in runs[:LISTED_MAX]:
        reason = indent(escaped_block(run.reason), "    ").lstrip()
        yield f"  {escaped(run.workflow_id)} ({escaped(run.task or run.workflow_type)}): {reason}"
    if len(runs) > LISTED_MAX:
        yield f"  and {len(runs) - LISTED_MAX:,} more; list them with: flowactor list status=parked"
    yield ADVICE


def _names(runs: Sequence[RunView]) -> str:
    more = f" and {len(runs) - LISTED_MAX:,} more" if len(runs) > LISTED_MAX else ""
    return ", ".join(escaped(run.workflow_id) for run in runs[:LISTED_MAX]) + more
