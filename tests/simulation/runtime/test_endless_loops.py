"""Endless code is ended with its line, and Ctrl-C works everywhere. Time is virtual here, as under
MockClock.
"""

import signal
from contextlib import suppress

import pytest
import trio

import flowactor as fa
from flowactor.simulation.failure import Endless
from flowactor.simulation.outcome import Failure
from flowactor.simulation.runtime.running import simulate
from flowactor.simulation.runtime.watchdog import Limits
from tests.workflow.driver import Driver

SHORT = Limits(turn_seconds=0.1)


def turn_in_circles():
    while True:
        pass


@pytest.mark.long
def test_a_loop_that_never_awaits_ends_with_its_line():
    """A task that never awaits is ended, and the failure names file, line and function."""

    async def main(_):
        await trio.sleep(1)
        turn_in_circles()

    with pytest.raises(Endless) as caught:
        simulate(main, seed=1, limits=SHORT)
    first = turn_in_circles.__code__.co_firstlineno
    assert str(caught.value).startswith(
        (f"{__file__}:{first + 1} in ", f"{__file__}:{first + 2} in ")
    )
    assert main.__code__.co_qualname in str(caught.value)
    assert Failure.of(caught.value, 1.0).checker == "endless"


@pytest.mark.long
def test_what_swallows_every_exception_ends_too():
    """Code that swallows every ``Exception`` is ended too."""
    caught = []

    async def main(_):
        await trio.sleep(1)
        with suppress(Exception):
            turn_in_circles()
        caught.append("suppressed")

    with pytest.raises(Endless):
        simulate(main, seed=1, limits=SHORT)
    assert not caught


@pytest.mark.long
def test_an_action_of_the_event_queue_that_never_ends_is_ended():
    """An endless loop in a scheduled event is ended. At core depth, workflow code runs there."""

    async def main(runtime):
        runtime.time.at(5, turn_in_circles)
        await trio.sleep(1)

    with pytest.raises(Endless, match="turn_in_circles"):
        simulate(main, seed=1, limits=SHORT)


@pytest.mark.long
@pytest.mark.parametrize("where", ["task", "event_queue"])
def test_ctrl_c_comes_through_at_once(where):
    """Ctrl-C in code that never awaits raises KeyboardInterrupt and is not a failure."""

    def interrupted():
        signal.raise_signal(signal.SIGINT)
        turn_in_circles()

    async def main(runtime):
        if where == "event_queue":
            runtime.time.at(5, interrupted)
        await trio.sleep(1)
        interrupted()

    with pytest.raises(KeyboardInterrupt):
        simulate(main, seed=1)


@pytest.mark.long
def test_signals_are_as_they_were():
    """After a run its timer and signal handlers are gone."""
    kinds = (signal.SIGINT, signal.SIGPROF)
    before = [signal.getsignal(kind) for kind in kinds]

    async def main(_):
        await trio.sleep(1)
        return [signal.getsignal(kind) for kind in kinds]

    inside = simulate(main, seed=1)
    assert all(one != other for one, other in zip(before, inside, strict=True))
    assert [signal.getsignal(kind) for kind in kinds] == before
    assert signal.getitimer(signal.ITIMER_PROF) == (0, 0)


@pytest.mark.long
def test_the_timer_changes_no_run():
    """Signals handled during a run do not add task steps."""

    def steps(signals):
        async def main(runtime):
            for _ in range(50):
                for _ in range(signals):
                    signal.raise_signal(signal.SIGPROF)
                await trio.lowlevel.checkpoint()
            return runtime.steps

        return simulate(main, seed=1)

    assert steps(1) == steps(0)


@fa.workflow
class Polls:
    async def run(self) -> None:
        for _ in range(50_000):
            sum(range(500))
            await fa.sleep(0)


@pytest.mark.long
def test_workflow_code_that_awaits_is_left_to_its_scheduler():
    """The guard does not end a loop that awaits, so the result is the same on a slow machine."""

    async def main(_):
        await trio.sleep(1)
        return Driver(Polls, replays=False).ended

    assert type(simulate(main, seed=1, limits=SHORT)).__name__ == "CompleteRun"
