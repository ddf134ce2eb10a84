"""Runs that would never end are ended, and report where they were. Time is virtual here, as under
MockClock.
"""

import itertools

import pytest
import trio

from flowactor.limits import NANOSECONDS
from flowactor.simulation.failure import CheckFailed, Deadlocked
from flowactor.simulation.runtime.running import simulate
from flowactor.simulation.runtime.watchdog import Limits


async def tick(runtime):
    for second in itertools.count(1):
        await trio.sleep(1)
        assert runtime.time.now_ns == second * NANOSECONDS


FEW = Limits(steps_max=20_000, instant_steps_max=2_000)


@pytest.mark.long
def test_a_deadlock_ends_with_the_tree_of_tasks():
    """A deadlock ends the run with a list of all tasks and their lines."""

    async def main(_):
        async def wait():
            await trio.Event().wait()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait, name="philosopher 1")
            nursery.start_soon(wait, name="philosopher 2")

    texts = []
    for _ in range(2):
        with pytest.raises(Deadlocked) as caught:
            simulate(main, seed=1)
        texts.append(str(caught.value))
    assert texts[0] == texts[1], "the text contains no object address"
    assert "no event is scheduled" in texts[0]
    assert "philosopher 1 at simulation/runtime/test_watchdog.py:" in texts[0]
    assert "philosopher 2" in texts[0]


@pytest.mark.long
@pytest.mark.parametrize("shielded", [False, True])
def test_a_deadlock_ends_although_a_task_does_not_let_go(shielded):
    """Clean-up that waits for ever, even shielded, does not keep the run from ending."""

    async def main(_):
        with trio.CancelScope(shield=shielded):
            await trio.sleep_forever()

    with pytest.raises(Deadlocked):
        simulate(main, seed=1)


@pytest.mark.long
def test_a_busy_loop_ends():
    """Tasks that keep running while virtual time stands still are ended."""

    async def main(_):
        while True:
            await trio.lowlevel.checkpoint()

    with pytest.raises(Deadlocked, match="without any virtual time passing"):
        simulate(main, seed=1, limits=FEW)


@pytest.mark.long
def test_events_that_call_each_other_for_ever_end():
    """Events that schedule each other for the same moment are ended."""

    async def main(runtime):
        def again():
            runtime.time.at(0, again)

        again()
        await trio.sleep_forever()

    with pytest.raises(Deadlocked, match="without any virtual time passing"):
        simulate(main, seed=1, limits=FEW)


@pytest.mark.long
def test_a_run_without_end_ends():
    """A limit on the total number of steps ends a run in which time keeps passing."""

    async def main(runtime):
        await tick(runtime)

    with pytest.raises(Deadlocked, match="without an end"):
        simulate(main, seed=1, limits=FEW)


@pytest.mark.long
def test_the_first_failure_is_the_reason():
    """The first failure is reported, whatever fails while the run ends."""

    def check():
        raise CheckFailed("I8", "no quorum")

    async def main(runtime):
        runtime.time.at(NANOSECONDS, check)
        try:
            await trio.sleep_forever()
        finally:
            raise ValueError("in the ruins")

    with pytest.raises(CheckFailed, match="no quorum"):
        simulate(main, seed=1)
