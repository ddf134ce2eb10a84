"""Finds the calls that have failed in a history, whether or not the workflow caught their errors.

A client uses them to choose where a retry begins. A node names them when it refuses a retry that
would repeat none of them.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Protocol

from flowactor.identity import StepKey
from flowactor.machine.commands import CancelStep, Command
from flowactor.machine.events import (
    MessageAnswered,
    PromiseSettled,
    ReplyReceived,
    RunEvent,
    StepEnded,
)
from flowactor.machine.replies import Rejected, RunStatus


class RecordedActivation(Protocol):
    """The events that workflow code has received at once, and the commands that it then issued."""

    @property
    def events(self) -> Sequence[RunEvent]: ...
    @property
    def commands(self) -> Sequence[Command]: ...


def promise_call(promise: str) -> StepKey:
    """A key for a promise, so that a rejected promise can be listed among the failed calls."""
    return (), f"promise {promise:.8}", 0


def call_failed_by(event: RunEvent) -> StepKey | None:
    """The key of the call whose failure this event reports, if it reports one."""
    match event:
        case StepEnded():
            return event.step
        case ReplyReceived() if event.outcome.status is not RunStatus.COMPLETED:
            return event.key
        case MessageAnswered(answer=Rejected()):
            return event.key
        case PromiseSettled() if event.failure is not None:
            return promise_call(event.key)
        case _:
            return None


def failed_calls(history: Iterable[RecordedActivation]) -> dict[StepKey, int]:
    """The failed calls, each with the position of the activation that learned of the failure.

    The earliest failure comes first. A cancelled step counts too, because that is how
    ``fa.fail_after`` ends a call.
    """
    found: dict[StepKey, int] = {}
    for position, activation in enumerate(history):
        for event in activation.events:
            if key := call_failed_by(event):
                found.setdefault(key, position)
        for command in activation.commands:
            if isinstance(command, CancelStep):
                found.setdefault(command.step, position)
    return found


def repair_advice(failed: Iterable[StepKey]) -> str:
    """Tell an operator how to repeat these failed calls, of which the earliest comes first."""
    counts = Counter(name for _, name, _ in failed)
    listed = ", ".join(
        f"{name} failed once" if count == 1 else f"{name} failed {count} times"
        for name, count in counts.items()
    )
    first = next(iter(counts))
    return (
        f"Its error does not say which failed calls caused it ({listed:.500}). To repeat them and"
        f" keep the finished work, retry with repair={first!r}, or --repair on the command line"
    )
