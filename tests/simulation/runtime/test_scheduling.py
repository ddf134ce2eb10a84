"""The order of tasks: reproducible, shrinkable, and restored after the run. Time is virtual here,
as under MockClock.
"""

import random

import pytest
import trio
from trio._core import _run

from flowactor.simulation.runtime.running import simulate
from flowactor.simulation.runtime.scheduling import TaskOrder, in_order


def order(seed: int, deviations: frozenset[int] | None = None) -> tuple[list[int], int]:
    """The order in which four tasks take three steps each, and the number of batches with a
    choice.
    """
    turns: list[int] = []

    async def main(runtime):
        async def take(number: int):
            for _ in range(3):
                turns.append(number)
                await trio.sleep(1)

        async with trio.open_nursery() as nursery:
            for number in range(4):
                nursery.start_soon(take, number)
        return runtime.schedule.choices

    return turns, simulate(main, seed=seed, deviations=deviations)


def test_trio_keeps_its_scheduler_where_the_simulator_looks():
    """Fails if a release of Trio renames the private attributes that the simulator uses."""
    assert type(_run._r) is random.Random
    assert type(_run._ALLOW_DETERMINISTIC_SCHEDULING) is bool
    assert {"runq", "deadlines", "waiting_for_idle"} <= set(_run.Runner.__slots__)


@pytest.mark.long
def test_the_same_seed_is_the_same_order():
    """The order of tasks depends on the seed only, and differs between seeds."""
    orders = [order(seed)[0] for seed in range(5)]
    assert orders == [order(seed)[0] for seed in range(5)]
    assert len({tuple(turns) for turns in orders}) > 1


@pytest.mark.long
def test_without_deviations_the_oldest_task_comes_first():
    """Without deviations, tasks run first come, first served, for every seed."""
    turns = [number for _ in range(3) for number in range(4)]
    assert order(1, frozenset())[0] == order(2, frozenset())[0] == turns


@pytest.mark.long
def test_a_tape_of_all_choices_is_the_run_without_a_tape():
    """Listing all batches as deviations gives the same run as shuffling all."""
    for seed in range(5):
        turns, choices = order(seed)
        assert order(seed, frozenset(range(1, choices + 1)))[0] == turns


@pytest.mark.long
def test_leaving_out_a_deviation_leaves_the_others_as_they_are():
    """Removing one deviation does not affect the order of other batches."""
    seed = next(
        seed for seed in range(20) if order(seed, frozenset({2}))[0] != order(seed, frozenset())[0]
    )
    second = order(seed, frozenset({2}))[0]
    assert order(seed, frozenset({2, 9}))[0][:8] == second[:8]


def test_batches_of_one_size_are_shuffled_in_many_ways():
    """The order of a batch also depends on its number, so one seed gives many orders."""
    schedule = TaskOrder(1, None, lambda _: None)
    found = set()
    for _ in range(50):
        batch = [1, 2, 3, 4]
        schedule.shuffle(batch)
        found.add(tuple(batch))
    assert len(found) > 12


def test_everything_is_put_back():
    """After a run, even a failed one, Trio uses its own scheduler again."""
    before = _run._r, _run._ALLOW_DETERMINISTIC_SCHEDULING

    async def fail(_):
        await trio.sleep(1)
        raise ValueError("as planned")

    with pytest.raises(ValueError, match="as planned"):
        simulate(fail, seed=1)
    assert (_run._r, _run._ALLOW_DETERMINISTIC_SCHEDULING) == before


def test_one_simulation_at_a_time():
    """A simulation inside another is refused, and the outer one continues."""

    async def outer(_):
        with pytest.raises(RuntimeError, match="already running"):
            simulate(outer, seed=2)
        await trio.sleep(1)
        return trio.current_time()

    assert simulate(outer, seed=1) == 1.0


def test_another_trio_is_refused(monkeypatch):
    """An unsupported release of Trio is refused before a simulation begins."""
    monkeypatch.setattr(_run, "_r", None)
    with (
        pytest.raises(RuntimeError, match="has a scheduler that this release"),
        in_order(TaskOrder(1, None, lambda _: None)),
    ):
        pass
