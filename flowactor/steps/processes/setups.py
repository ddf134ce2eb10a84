"""Decides when the pool tries again to set up a process, after that has failed.

A process *loads* the code of a step before it gets the first attempt of that step. It imports the
main script, the project and the step's module. This can fail for a while, for example in the middle
of a deploy. Such a process is discarded, because half an import cannot be repeated, and the
attempts keep waiting.

Failures are kept apart by their code, so one broken module does not delay the steps of another.
Processes that have loaded the code earlier keep getting its attempts.
"""

from typing import Final, NamedTuple

from attrs import define

from flowactor.machine.failures import Failure

_FIRST_PAUSE_SECONDS: Final = 0.5
_PAUSE_SECONDS_MAX: Final = 15.0


class Code(NamedTuple):
    """The module of a step, and the module of its task, which is empty for any other step."""

    module: str
    task_module: str

    def __str__(self) -> str:
        return self.task_module or self.module


class SetupFailure(NamedTuple):
    """Why a process could not load some code.

    Attributes:
        summary: one line.
        traceback: the error with its traceback, if there is one.
        final: the outcome of the attempt, if the program has a mistake that waiting cannot fix.
    """

    summary: str
    traceback: str = ""
    final: Failure | None = None


@define
class _Backoff:
    summary: str
    pause_seconds: float
    retry_at: float


class FailedSetups:
    """The code whose latest set-up has failed. This is false while there is none."""

    def __init__(self) -> None:
        self._backoffs: Final[dict[Code, _Backoff]] = {}

    def __bool__(self) -> bool:
        return bool(self._backoffs)

    def note_failure(self, code: Code, summary: str, now: float) -> None:
        """Begin a pause that is twice as long as the previous one."""
        previous = self._backoffs.get(code)
        seconds = _FIRST_PAUSE_SECONDS
        if previous is not None and now < previous.retry_at:
            return  # several processes were loading it at once
        if previous is not None:
            seconds = min(2 * previous.pause_seconds, _PAUSE_SECONDS_MAX)
        self._backoffs[code] = _Backoff(summary, seconds, now + seconds)

    def note_success(self, code: Code) -> None:
        """A process has loaded the code."""
        self._backoffs.pop(code, None)

    def error_of(self, code: Code) -> str:
        """The summary of the latest failure, or an empty string."""
        backoff = self._backoffs.get(code)
        return "" if backoff is None else backoff.summary

    def may_load(self, code: Code, now: float, *, is_being_loaded: bool) -> bool:
        """True if a process may begin to load the code. After a failure, only one tries at once."""
        backoff = self._backoffs.get(code)
        return backoff is None or (now >= backoff.retry_at and not is_being_loaded)

    def retry_times(self) -> list[float]:
        """When the pauses end."""
        return [backoff.retry_at for backoff in self._backoffs.values()]
