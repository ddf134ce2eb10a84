"""Infers what sagas may have compensated in a history from before level 6, which has no undo marks.

``compensations`` reads the marks of later histories.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple

from flowactor.errors import InvalidInput
from flowactor.identity import StepKey, describe_key
from flowactor.machine.commands import (
    ArmTimer,
    CancelStep,
    CancelTimer,
    Command,
    ScheduleStep,
    Send,
)
from flowactor.machine.events import ReplyReceived, RunEvent, StepCompleted, StepEnded
from flowactor.machine.messages.kinds import Wanted
from flowactor.workflow import Activated
from flowactor.workflow.forks.effects import ForkPoint, RecordedEffect, effects_in, issued_in

_NAMES_MAX: Final = 5


class _CallSite(NamedTuple):
    """The task, the function and the line of a call."""

    path: tuple[int, ...]
    function: str
    line: int

    def is_above(self, other: "_CallSite") -> bool:
        return self.function == other.function and self.line < other.line


class OldCompensations:
    """The calls that may have been compensations, in a history from before level 6.

    Such a history has the source line of each call. A compensation is called from the
    ``async with`` line of its saga or from another function. A call can therefore only be ruled out
    if it is further down in the function that received the error, which places it in an ``except``
    or ``finally`` block.

    Args:
        failed: the activation that received the run's error or its cancellation.
        cause: the event with that error, if there is one.
    """

    def __init__(self, history: Sequence[Activated], failed: int, cause: RunEvent | None) -> None:
        given = (event for activated in history for event in activated.events)
        completed = {event.step for event in given if isinstance(event, StepCompleted)}
        issued = issued_in(history)
        calls = [each for each in effects_in(issued) if not each.is_in_handler]
        waits = list(_interrupted(issued, failed, cause))
        self._failed: Final = failed
        self._earlier: Final = [each for each in calls if each.position < failed]
        # The suspects are the calls after the failure that may have been compensations.
        self._suspects: Final[list[RecordedEffect]] = []
        for call in calls:
            took_effect = call.key in completed if call.is_step else not _is_automatic(call.command)
            if call.position < failed or not took_effect:
                continue
            site = _site_of(call)
            is_in_except_or_finally = any(
                at.path == site.path and at.is_above(site) for at in waits
            )
            if not is_in_except_or_finally:
                self._suspects.append(call)

    def check(self, point: ForkPoint) -> None:
        """Raise ``InvalidInput`` if a fork at ``point`` keeps a possibly compensated call."""
        kept = [each for each in self._earlier if point.keeps(each)]
        if not (kept and self._suspects):
            return
        likely = self._in_blocks(kept) or kept
        raise InvalidInput(
            f"the run called {_names(self._suspects)} after its error or cancellation, which may"
            f" have compensated {_names(likely)}"
            f"{'' if likely[0] is kept[0] else ' or an earlier call'}. Its history is from before"
            " level 6 and does not record that. Pass the first compensated step as before=, or"
            " before='@failure' if nothing was compensated"
        )

    def kept_at(self, point: ForkPoint) -> StepKey | None:
        """The first call that a fork at ``point`` keeps although it may have been compensated."""
        if not self._suspects or point.reaches(self._failed):
            return None
        likely = self._in_blocks(self._earlier) or self._earlier
        return next((each.key for each in likely if point.keeps(each)), None)

    def _in_blocks(self, calls: Iterable[RecordedEffect]) -> list[RecordedEffect]:
        """The calls that are probably inside a saga's block.

        A compensation is recorded with the line of its ``async with``, so these are the calls
        further down in the same function than a suspected compensation.
        """
        starts = {_parse_site((), each.command.site) for each in self._suspects}
        return [each for each in calls if any(at.is_above(_site_of(each)) for at in starts)]


def _interrupted(
    issued: Sequence[tuple[int, Command]], failed: int, cause: RunEvent | None
) -> Iterator[_CallSite]:
    """The lines at which tasks are known to have waited when the error reached them."""
    ended = [command for position, command in issued if position == failed]
    steps = {command.step for command in ended if isinstance(command, CancelStep)}
    timers = {command.timer for command in ended if isinstance(command, CancelTimer)}
    if isinstance(cause, StepEnded):
        steps.add(cause.step)
    reply = cause.key if isinstance(cause, ReplyReceived) else None
    for position, command in issued:
        match command:
            case ScheduleStep(step=key) if key in steps:
                yield _site_in_task(key, command.site)
            case ArmTimer(timer=(path, kind, _)) if command.timer in timers and kind != "deadline":
                yield _parse_site(path, command.site)
            # The result of ``start_child`` may be awaited elsewhere, for example in a saga.
            case Send(key=key, wanted=Wanted.REFUSAL) if key == reply:
                yield _site_in_task(key, command.site)
            case Send(key=key) if position == failed and _is_automatic(command):
                yield _site_in_task(key, command.site)
            case _:
                pass


def _is_automatic(command: Command) -> bool:
    """True for the cancellation of a child that the code has stopped waiting for."""
    return isinstance(command, Send) and command.wanted is Wanted.NONE


def _parse_site(path: tuple[int, ...], site: str) -> _CallSite:
    """Parse a recorded ``FUNCTION:LINE``. An unknown line becomes 0."""
    function, _, line = site.rpartition(":")
    return _CallSite(path, function, int(line) if line.isdecimal() else 0)


def _site_in_task(key: StepKey, site: str) -> _CallSite:
    path, _, _ = key
    return _parse_site(path, site)


def _site_of(effect: RecordedEffect) -> _CallSite:
    return _site_in_task(effect.key, effect.command.site)


def _names(calls: Sequence[RecordedEffect]) -> str:
    """List the first few calls as ``before=`` accepts them. A bare name means the last call."""
    names = (
        # ``key[2]`` is the occurrence, which ``describe_key`` omits for a first call.
        describe_key(each.key) + ("#0" if each.is_step and not each.key[2] else "")
        for each in calls
    )
    return ", ".join(islice(names, _NAMES_MAX)) + (" and more" if len(calls) > _NAMES_MAX else "")
