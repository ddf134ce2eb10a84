"""Supervisors: children that are started again when they fail, as in Erlang/OTP.

This is workflow code, so open runs must still replay after a change: keep the order of starts,
cancellations and timers.
"""

import datetime as dt
from contextlib import suppress
from typing import Any, Final, Literal, get_args

from flowactor.errors import AlreadyClosed, InvalidInput, NotFound, RunError
from flowactor.library.branches import Branches
from flowactor.workflow import (
    Call,
    Cancelled,
    CancelScope,
    Nursery,
    RunHandle,
    logger,
    move_on_after,
    must_await,
    now,
    start_child,
    wait_condition,
    worded,
)

Strategy = Literal["one_for_one", "one_for_all", "rest_for_one"]


@must_await
async def supervise(
    *children: Call,
    strategy: Strategy = "one_for_one",
    max_restarts: int = 3,
    within: float | dt.timedelta = 5,
    grace: float | dt.timedelta = 5,
) -> None:
    """Start ``children`` in order, and return when all of them have completed.

    A child that ends in any other way is restarted as a new run. By default, only the failed child
    restarts, and 3 failures are tolerated in any 5 seconds. One more failure stops all the children
    and raises the failed child's error. A node crash does not count as a failure.

    If this call raises or is cancelled, it first stops the children one by one, in reverse order.

    Args:
        children: calls created with ``fa.call``.
        strategy: which children to restart. ``"one_for_one"`` (the default) restarts only the
            failed child, ``"one_for_all"`` also restarts its open siblings, and ``"rest_for_one"``
            also restarts the children after it.
        max_restarts: how many failures are tolerated in any ``within`` seconds; 3 by default.
        within: the length of that window; 5 seconds by default.
        grace: how long a child has to stop after it is cancelled, before it is terminated; 5
            seconds by default.

    Raises:
        RunError: the error of the child that exceeded the limit, such as ``WorkflowFailed``.
        InvalidInput, UnknownWorkflowType: an argument is invalid, or a child cannot be started.
    """
    _check(children, strategy, max_restarts)
    window = _seconds("within", within)
    team = _Children(children, _seconds("grace", grace))
    failed_at: list[dt.datetime] = []
    try:
        # ``Branches`` is a nursery that hides exception groups from the caller.
        async with Branches() as branches:
            await team.start(list(range(len(children))), branches)
            while failure := await team.next_failure():
                index, error = failure
                failed_at = [at for at in failed_at if (now() - at).total_seconds() <= window]
                failed_at.append(now())
                if len(failed_at) > max_restarts:
                    logger.error("more than %d failures in %g s: %s", max_restarts, window, error)
                    raise error  # noqa: TRY301
                logger.warning("restart by %s: %s", strategy, error)
                affected = _affected(strategy, index, team.indexes)
                await team.stop(affected)
                await team.start(affected, branches)
    except (Exception, Cancelled, BaseExceptionGroup):
        # Other exceptions merely unwind the code, for example when the run is unloaded from memory.
        # The children must then keep running.
        with CancelScope(shield=True):
            await team.stop(team.indexes)
        raise


class _Children:
    """The current run of each call that has not completed, by its index among the calls."""

    def __init__(self, calls: tuple[Call, ...], grace_seconds: float) -> None:
        self._calls: Final = calls
        self._grace_seconds: Final = grace_seconds
        self._runs: Final[dict[int, RunHandle[Any]]] = {}
        # The failures that are not handled yet. Their runs stay in ``_runs`` until ``stop``.
        self._errors: Final[dict[int, RunError]] = {}

    @property
    def indexes(self) -> list[int]:
        return sorted(self._runs)

    async def start(self, indexes: list[int], branches: Nursery) -> None:
        for index in indexes:
            self._runs[index] = await start_child(self._calls[index])
            branches.start_soon(self._watch, index, self._runs[index])

    async def _watch(self, index: int, run: RunHandle[Any]) -> None:
        error = await _end_of(run)
        if self._runs.get(index) is not run:
            return  # it was stopped
        if error is None:
            del self._runs[index]
        else:
            self._errors[index] = error

    async def next_failure(self) -> tuple[int, RunError] | None:
        """Wait for the failure of a child. Return None once all have completed."""
        await wait_condition(lambda: bool(self._errors) or not self._runs)
        return next(iter(self._errors.items()), None)

    async def stop(self, indexes: list[int]) -> None:
        """End these children one by one, last first. Their ends do not count as failures."""
        for index in reversed(indexes):
            if index in self._runs and index not in self._errors:
                await _stop(self._runs[index], self._grace_seconds)
            self._runs.pop(index, None)
            self._errors.pop(index, None)


async def _stop(run: RunHandle[Any], grace_seconds: float) -> None:
    """Cancel a run, and terminate it if it has not ended within the grace period."""
    with suppress(AlreadyClosed, NotFound):
        await run.cancel("its supervisor stops it")
        with move_on_after(grace_seconds):
            await _end_of(run)
            return
        await run.terminate(f"it did not stop within {grace_seconds:g} s for its supervisor")


async def _end_of(run: RunHandle[Any]) -> RunError | None:
    try:
        await run.result()
    except RunError as error:
        return error
    return None


def _affected(strategy: Strategy, failed: int, indexes: list[int]) -> list[int]:
    """Return the indexes of the children to restart after the child at ``failed`` has failed."""
    if strategy == "one_for_one":
        return [failed]
    return [index for index in indexes if strategy == "one_for_all" or index >= failed]


def _check(children: tuple[object, ...], strategy: object, max_restarts: object) -> None:
    for number, child in enumerate(children, 1):
        if not isinstance(child, Call):
            raise InvalidInput(
                f"supervise: child {number} is a {type(child).__name__}. Pass each child as"
                " fa.call(Worker.run, ...)"
            )
    if strategy not in get_args(Strategy):
        known = ", ".join(get_args(Strategy))
        raise InvalidInput(f"supervise: there is no strategy {strategy!r}; there are: {known}")
    if type(max_restarts) is not int or max_restarts < 0:
        raise InvalidInput(
            f"supervise: max_restarts is {max_restarts!r},"
            f" {worded('but it must be a non-negative integer')}"
        )


def _seconds(name: str, span: object) -> float:
    seconds = span.total_seconds() if isinstance(span, dt.timedelta) else span
    # ``not seconds >= 0`` also rejects NaN.
    if not isinstance(seconds, int | float) or not seconds >= 0:
        raise InvalidInput(
            f"supervise: {name} is {span!r}, {worded('but it must be')} 0 or more seconds"
        )
    return seconds
