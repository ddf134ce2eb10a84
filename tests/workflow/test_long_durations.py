"""A very long duration means "never", wherever a duration is accepted."""

import datetime as dt
import math
import sys
from typing import Any

import pytest

import flowactor as fa
from flowactor.client.connection.options import checked_options
from flowactor.levels import FAITHFUL_VALUES
from tests.workflow.driver import Driver

LONG: dict[str, Any] = {
    "timedelta.max": dt.timedelta.max,
    "1e12": 1e12,
    "1e290": 1e290,
    "float max": sys.float_info.max,
    "inf": math.inf,
    "huge int": 10**400,
}
EACH = pytest.mark.parametrize("span", LONG)


@fa.workflow
class Deadline:
    async def run(self, span: str) -> dt.datetime | None:
        with fa.move_on_after(LONG[span]) as scope:
            await fa.sleep(1)
            return scope.deadline


@EACH
def test_a_deadline_after_the_year_9999_is_none(span: str):
    """No ``datetime`` could tell it."""
    driver = Driver(Deadline, span)
    assert (driver.run(), driver.seconds) == (None, 1)


def test_older_runs_keep_their_error():
    """They may have caught it."""
    with pytest.raises(OverflowError):
        Driver(Deadline, "1e12", level=FAITHFUL_VALUES - 1).run()


async def patient() -> None:
    """A step."""


@fa.workflow
class Waits:
    async def run(self, span: str) -> bool:
        long = LONG[span]
        await fa.step(start_to_close=long, schedule_to_close=long, heartbeat=long)(patient)()
        due = fa.flows.every(long).next_after(fa.now())
        assert due is not None
        with fa.move_on_after(dt.timedelta(days=36_500)) as century:
            await fa.race(
                fa.sleep(long),
                fa.sleep_until(due),
                fa.wait_condition(lambda: False, long),
            )
        return century.cancelled_caught


@EACH
def test_it_waits(span: str):
    """Longer than a century, in timers, timetables and the limits of steps."""
    assert Driver(Waits, span).run()


@EACH
def test_settings_accept_it(span: str):
    """And the records that they make have numbers of an ordinary size."""
    long = LONG[span]
    assert fa.App([], retention=fa.Retention(completed=long)).keep.completed_ns == 0
    assert checked_options("127.0.0.1:7000", long, long).request_timeout + 1.0 >= 1e12
    if isinstance(long, int | float) and long != math.inf:
        policy = fa.RetryPolicy(
            initial_interval=long, backoff_coefficient=long, maximum_interval=long
        ).rule()
        assert max(policy.initial_ns, policy.coefficient_milli, policy.maximum_ns) < 2**100
        assert fa.flows.exponential(1, long, maximum=60).wait(5) == 60
        assert fa.flows.linear(long, maximum=long, jitter=long).wait(5, 0.5) >= 1e12


def test_limits_of_a_node_may_be_infinite(tmp_path):
    """The node counts them in nanoseconds. A lease must end, so a very long one is refused."""
    settings: dict[str, Any] = {"listen": "127.0.0.1:0", "data": tmp_path, "bootstrap": True}
    limits = fa.NodeConfig(**settings, code_seconds=math.inf, code_cpu_seconds=1e308).code_limits
    assert round(limits.seconds * 1e9) == round(limits.cpu_seconds * 1e9) > 10**18
    with pytest.raises(fa.ConfigurationError, match="owner_lease_seconds must be"):
        fa.NodeConfig(**settings, owner_lease_seconds=1e308).check()
