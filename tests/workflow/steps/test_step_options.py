"""``Step.options`` changes the settings of single calls."""

import math
from datetime import timedelta

import pytest

import flowactor as fa
from flowactor.limits import NANOSECONDS
from flowactor.workflow import replay
from tests.workflow.driver import Driver, complete

TWICE = fa.RetryPolicy(maximum_attempts=2)


@fa.step(start_to_close=30, schedule_to_close=60, heartbeat=9)
def charge(cents: int) -> int:
    return cents


@fa.step(at_most_once=True)
def wire() -> None: ...


QUICK = charge.options(start_to_close=5, retry=TWICE)


@fa.workflow
async def with_options() -> list[int]:
    endless = QUICK.options(schedule_to_close=math.inf, heartbeat=2, slots=3)
    return list(await fa.gather(QUICK(1), endless(2), charge(3)))


@fa.workflow(name="with_options")
async def without_options() -> list[int]:
    return list(await fa.gather(charge(1), charge(2), charge(3)))


def test_options_apply_to_their_calls_alone():
    """They can be chained, and whatever they omit keeps its value."""
    driver = Driver(with_options)
    calls = [(driver.steps[key], driver.interpreter.call_of(key)) for key in driver.steps]
    assert [
        (
            command.start_to_close_ns / NANOSECONDS,
            command.schedule_to_close_ns / NANOSECONDS,
            command.retry.attempts_max,
            command.retry.counts_only_failures,
            call.heartbeat,
            call.slots,
        )
        for command, call in calls
    ] == [(5, 60, 2, True, 9, 1), (5, 0, 2, True, 2, 3), (30, 60, 0, False, 9, 1)]
    assert driver.run() == [1, 2, 3]


def test_options_can_be_added_to_open_runs():
    """A history without them replays with them."""
    old = Driver(without_options)
    old.execute()
    new = replay(Driver(with_options).definition, old.info, old.history)
    assert [new.call_of(key).slots for key in old.steps] == [3, 1]


def test_a_fake_also_replaces_calls_with_options():
    """This holds for options that were made before the fake, too."""

    async def fake(cents: int) -> int:
        return -cents

    with charge.replaced(fake):
        assert Driver(with_options).run() == [-1, -2, -3]
    assert complete(QUICK(4)) == 4


def test_wrong_options_are_refused():
    """Options are validated like the decorator's, and are never silently ignored."""
    with pytest.raises(fa.ConfigurationError, match="step charge: start_to_close is -1"):
        charge.options(start_to_close=-1)
    with pytest.raises(fa.ConfigurationError, match="never retried"):
        wire.options(retry=TWICE)
    assert fa.call(charge.run, 1).name == "charge"
    with pytest.raises(fa.ConfigurationError, match="cannot be started as a run"):
        fa.call(charge.options(slots=2).run, 1)


@pytest.mark.parametrize(
    ("options", "cap"),
    [
        ({}, 100),
        ({"initial_interval": 60}, 100),
        ({"initial_interval": 900}, 900),
        ({"initial_interval": timedelta(hours=1)}, 3600),
        ({"initial_interval": 900, "maximum_interval": 100.0}, 100),
    ],
)
def test_only_a_given_cap_cuts_the_initial_interval(options, cap):
    """The default cap rises to a longer initial interval, and no further."""
    policy = fa.RetryPolicy(**options)
    assert policy.rule().maximum_ns == cap * NANOSECONDS
