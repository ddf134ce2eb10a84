"""The outcomes of workflows are compared with those of a run without faults."""

import itertools

import pytest

import flowactor as fa
from flowactor.errors import ConfigurationError
from flowactor.simulation import recovery
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Scenario, Start
from flowactor.testing import ScenarioFailed, check_every_crash

FILES = set()
TURNS = itertools.count()


def reset():
    FILES.add("download")


def search(workflow, **options):
    return check_every_crash(fa.App([workflow]), workflow, real_steps=True, setup=reset, **options)


@fa.step(retry=fa.RetryPolicy(maximum_attempts=2))
def remove() -> None:
    FILES.remove("download")


@fa.step
def claim() -> bool:
    is_new = "download" in FILES
    FILES.clear()
    return is_new


@fa.step(at_most_once=True, start_to_close=30)
def remove_once() -> None:
    FILES.remove("download")


@fa.step
def toss() -> bool:
    return next(TURNS) % 2 == 0


@fa.step
def divide() -> float:
    return 1 / 0


@fa.workflow
async def clean_up() -> None:
    await remove()


@fa.workflow
async def wait_for_the_owner() -> None:
    if not await claim():
        await fa.wait_condition(lambda: False)


@fa.workflow
async def clean_up_once() -> None:
    await remove_once()


@fa.workflow
async def always_fails() -> None:
    await claim()
    raise ValueError("sold out")


@fa.workflow
async def hurry() -> None:
    with fa.fail_after(1):
        await claim()


@fa.workflow
async def gamble() -> None:
    if await toss():
        await claim()


@fa.workflow
async def stubborn(seconds: int) -> None:
    with fa.move_on_after(seconds or float("inf")):
        await divide()


@pytest.mark.long
@pytest.mark.parametrize(
    ("workflow", "state", "text"),
    [
        (clean_up, FILES.copy, "`remove`, run '.*' fails with KeyError"),
        (clean_up, None, "`remove`, run '.*' fails with KeyError"),
        (wait_for_the_owner, FILES.copy, "`claim`, run '.*' waits forever at .*test_outcomes.py"),
    ],
)
def test_a_run_that_goes_wrong_only_after_a_crash_is_reported(workflow, state, text):
    """The state is the same as without the crash."""
    with pytest.raises(ScenarioFailed, match=f"outcome: after a crash in {text}"):
        search(workflow, state=state)


@pytest.mark.long
@pytest.mark.parametrize("workflow", [clean_up_once, always_fails, hurry])
def test_failures_that_are_not_caused_by_a_repetition_pass(workflow):
    """An at-most-once step may be lost, and a crash may delay a run beyond its timeout."""
    assert search(workflow, state=FILES.copy if workflow is not hurry else None) > 1


def test_the_steps_that_differ_without_faults_are_named():
    """Otherwise the user would have to guess what the setup function has missed."""
    with pytest.raises(ConfigurationError, match=r"Only one .* had step claim of"):
        search(gamble, state=FILES.copy)


@pytest.mark.parametrize(("seconds", "limit"), [(0, 5), (60, None), (10**6, 9)])
def test_a_step_that_always_fails_ends_a_simulation_without_real_steps(monkeypatch, seconds, limit):
    """It gets more attempts if a timer may still cancel it."""
    monkeypatch.setattr(recovery, "ATTEMPTS_MAX", 5)
    monkeypatch.setattr(recovery, "ATTEMPTS_BEFORE_A_TIMER_MAX", 9)
    acts = (Start(0.0, "stubborn", "s", (seconds,)),)
    failure = simulate(Scenario(app=fa.App([stubborn]), nodes=1, acts=acts, seconds=1)).failure
    if limit is None:
        assert failure is None
    else:
        assert f"divide has failed {limit} times, last with" in failure.message
        assert "division by zero" in failure.message
