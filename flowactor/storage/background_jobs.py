"""Run jobs in a worker and return their results to the event loop."""

from collections.abc import Callable, Generator
from typing import Any, Final, Generic, TypeVar

from flowactor._support.lazy_classes import frozen
from flowactor.errors import WorldError
from flowactor.ports import Worker

T = TypeVar("T")
Work = Generator[None, None, T]
"""A long job as a generator. It yields where other jobs may run, and cleans up when closed."""


def ask(worker: Worker, job: Callable[[], T], done: Callable[[T | Any], None]) -> None:
    """Run ``job`` in ``worker``, then call ``done`` on the event loop with its result, or with the
    ``WorldError`` that it raised. Any other exception is a bug and is raised on the event loop.
    """

    def finished(outcome: T | BaseException) -> None:
        if isinstance(outcome, BaseException) and not isinstance(outcome, WorldError):
            raise outcome
        done(outcome)

    worker.submit(job, finished)


@frozen
class _Result(Generic[T]):
    """Wraps the result of a job, so that a result of None differs from an unfinished job."""

    value: T


class Slices(Generic[T]):
    """Like ``ask``, for a long job. It runs in slices, and other jobs of the worker run in between.
    Call ``begin`` to start it. If the job is cancelled too late to stop it, ``unwanted`` gets its
    result instead of ``done``.
    """

    def __init__(
        self,
        worker: Worker,
        work: Work[T],
        done: Callable[[T | Any], None],
        unwanted: Callable[[T], None] = lambda _: None,
    ) -> None:
        self._unwanted: Final = unwanted
        self._worker: Final = worker
        self._work: Final = work
        self._done: Final = done
        self._cancelled = False

    def begin(self) -> None:
        """Submit the next slice. With an inline worker, the whole job is done on return."""
        ask(self._worker, self._slice, self._after)

    def cancel(self) -> None:
        """End the job before its next slice, on the event loop. ``done`` is not called."""
        self._cancelled = True

    def end(self) -> None:
        """End the job at once. Call it in the worker, or after the worker was closed."""
        self._cancelled = True
        self._work.close()

    def _slice(self) -> _Result[T] | None:
        """In the worker, run the job until its next ``yield``. Return None if it has more to do."""
        if self._cancelled:
            self._work.close()  # ``next`` then raises ``StopIteration``
        try:
            next(self._work)
        except StopIteration as end:
            return _Result(end.value)
        return None

    def _after(self, outcome: _Result[T] | WorldError | None) -> None:
        """On the event loop, submit the next slice or deliver the outcome."""
        if outcome is None:
            self.begin()
        elif not self._cancelled:
            self._done(outcome.value if isinstance(outcome, _Result) else outcome)
        elif isinstance(outcome, _Result) and outcome.value is not None:
            # The job finished before it could be stopped. A closed generator would give None.
            self._unwanted(outcome.value)
