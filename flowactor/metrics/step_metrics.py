"""Measures step bodies: a ``StepExecutor`` that wraps the node's executor."""

from collections.abc import Callable
from typing import Final

import trio

from flowactor.limits import METRIC_SERIES_MAX, NANOSECONDS
from flowactor.machine.failures import Failure
from flowactor.metrics.exposition import OTHER, Counter, Sample
from flowactor.observability.histogram import SLOW_SECONDS, Histogram
from flowactor.ports import Clock
from flowactor.steps import Outcome, StepExecutor
from flowactor.steps.outcomes import Body
from flowactor.workflow import Lifespan, Resources, StepCall, StepInfo

# An executor returns the encoded result, a ``Failure``, or None after a timeout.
_OUTCOMES: Final = {bytes: "completed", Failure: "failed", type(None): "timed_out"}


class AttemptTotals:
    """The outcomes and durations of attempts by name. Names beyond the limit count as ``OTHER``."""

    def __init__(self) -> None:
        self._by_name: Final[dict[str, tuple[dict[str, int], Histogram]]] = {}

    def add(self, name: str, outcome: str, duration_ns: int) -> None:
        """Count an attempt under this name."""
        outcomes, durations = self._by_name.get(name) or self._admit(name)
        outcomes[outcome] += 1
        durations.add(duration_ns / NANOSECONDS)

    def _admit(self, name: str) -> tuple[dict[str, int], Histogram]:
        """Create the counters for a new name, or return the shared ``OTHER`` if there are too
        many.
        """
        # All outcomes begin at 0, or increase() would miss the first failure.
        new = dict.fromkeys((*_OUTCOMES.values(), "cancelled"), 0), Histogram(SLOW_SECONDS)
        has_room = len(self._by_name) < METRIC_SERIES_MAX
        return self._by_name.setdefault(name if has_room else OTHER, new)

    def attempts(self) -> Sample:
        """By name and outcome. For any thread."""
        steps = self._by_name.copy().items()
        return {(name, how): count for name, (counts, _) in steps for how, count in counts.items()}

    def durations(self) -> dict[tuple[str, ...], Histogram]:
        """By name. For any thread."""
        return {(name,): histogram for name, (_, histogram) in self._by_name.copy().items()}


class StepTotals(AttemptTotals):
    """The counters of steps. Tasks share one step, so ``tasks`` also counts them by name."""

    def __init__(self) -> None:
        super().__init__()
        self.tasks: Final = AttemptTotals()
        self.retries: Final = Counter()
        self.undos: Final[dict[tuple[str, ...], float]] = {}

    def count(self, call: StepCall, info: StepInfo, outcome: str, duration_ns: int) -> None:
        """Count an attempt that has ended."""
        _, name, _ = info.step
        self.add(name, outcome, duration_ns)
        if info.task:
            self.tasks.add(info.task, outcome, duration_ns)
        if info.attempt > 1:
            self.retries.add(name)
        if call.is_undo:
            labels = (name if name in self._by_name else OTHER, outcome)
            self.undos[labels] = self.undos.get(labels, 0) + 1


class MeasuredSteps:
    """Runs bodies in ``inner``, and counts them."""

    def __init__(self, inner: StepExecutor, totals: StepTotals, clock: Clock) -> None:
        self._inner: Final = inner
        self._totals: Final = totals
        self._clock: Final = clock
        self.slots = inner.slots

    async def open_resources(
        self, lifespan: Lifespan, resources: Resources, tasks: trio.Nursery
    ) -> None:
        """Enter the app's lifespan in the inner executor. This is not measured."""
        await self._inner.open_resources(lifespan, resources, tasks)

    def asks_at_gate(self, call: StepCall) -> bool:
        """See ``StepExecutor``."""
        return self._inner.asks_at_gate(call)

    async def run(
        self, call: StepCall, info: StepInfo, seconds: float | None, ended: Callable[[], None]
    ) -> Outcome | None:
        """Run and count one attempt. Returns None if it takes longer than ``seconds``."""
        begun_ns = self._clock.monotonic_ns()
        outcome_name = "cancelled"  # unless the executor returns
        try:
            outcome = await self._inner.run(call, info, seconds, ended)
            outcome_name = _OUTCOMES[type(outcome)]
            return outcome
        finally:
            self._totals.count(call, info, outcome_name, self._clock.monotonic_ns() - begun_ns)

    def begin(self, call: StepCall, info: StepInfo, ended: Callable[[], None]) -> Body:
        """Start an attempt, which is counted when its result is taken or it is cancelled."""
        body = self._inner.begin(call, info, ended)
        return _MeasuredBody(body, call, info, self._totals, self._clock)


class _MeasuredBody:
    """Wraps a running ``Body``, and counts it when its result is taken or it is cancelled."""

    __slots__ = ("_begun_ns", "_call", "_clock", "_info", "_inner", "_totals", "outcome")

    def __init__(
        self, inner: Body, call: StepCall, info: StepInfo, totals: StepTotals, clock: Clock
    ) -> None:
        self._inner: Final = inner
        self._call: Final = call
        self._info: Final = info
        self._totals: Final = totals
        self._clock: Final = clock
        self._begun_ns: Final = clock.monotonic_ns()
        self.outcome = inner.outcome

    def result(self) -> Outcome | None:
        outcome = self._inner.result()
        self._count(_OUTCOMES[type(outcome)])
        return outcome

    def cancel(self) -> None:
        self._inner.cancel()

    async def wait_for_cleanup(self) -> None:
        await self._inner.wait_for_cleanup()
        self._count("cancelled")

    def _count(self, name: str) -> None:
        self._totals.count(
            self._call, self._info, name, self._clock.monotonic_ns() - self._begun_ns
        )
