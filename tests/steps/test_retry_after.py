"""``RetryAfter`` sets the delay before the next attempt of a step."""

import math
import pickle
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

import flowactor as fa
from flowactor.codec import records
from flowactor.limits import NANOSECONDS
from flowactor.steps.outcomes import with_retry_delay
from flowactor.testing import SimulatedCluster, simulate_test
from flowactor.workflow import encode_failure

NOON = datetime(2031, 3, 1, 12, tzinfo=UTC)


class Throttled(fa.RetryAfter):
    def __init__(self, seconds: int) -> None:
        super().__init__(None, "throttled")
        self.delay = seconds


@pytest.mark.parametrize(
    ("given", "delay"),
    [
        (3, 3.0),
        (-1, 0.0),
        (timedelta(minutes=1), 60.0),
        (" 120 ", 120.0),
        ("Sat, 01 Mar 2031 12:00:00 GMT", NOON),
        (NOON, NOON),
        (None, None),
        ("soon", None),
        ("nan", None),
    ],
)
def test_the_forms_of_a_delay(given: Any, delay: Any):
    """Numbers, durations, times and headers are understood, and survive pickling."""
    error = pickle.loads(pickle.dumps(fa.RetryAfter(given, "busy")))
    assert (error.delay, str(error)) == (delay, "busy")
    assert hasattr(error, "__notes__") == (given in ("soon", "nan"))


@pytest.mark.parametrize("given", [math.nan, True, [1], ValueError()])
def test_other_delays_are_refused(given: Any):
    """The message lists what is accepted."""
    with pytest.raises(fa.InvalidInput, match="it must be seconds"):
        fa.RetryAfter(given)


def test_a_group_waits_for_its_longest_delay():
    """Task groups wrap errors, and even extreme delays fit into a record."""
    group = ExceptionGroup("", [Throttled(2), ValueError(), ExceptionGroup("", [Throttled(9)])])
    assert with_retry_delay(encode_failure(group), group, 6).retry_after_ns == 9 * NANOSECONDS
    for error in (fa.RetryAfter(math.inf), fa.RetryAfter(datetime.max.replace(tzinfo=UTC))):
        failure = with_retry_delay(encode_failure(error), error, 6)
        assert records.decode(records.encode(failure)) == failure


@fa.step(retry=fa.RetryPolicy(initial_interval=1, maximum_interval=2, maximum_attempts=4))
async def ask(when: datetime) -> None:
    errors = [Throttled(7), fa.RetryAfter(None), fa.RetryAfter(when), Throttled(99)]
    raise errors[fa.step_info().attempt - 1]


@fa.workflow
async def patient() -> tuple[float, Any]:
    began = fa.now()
    try:
        await ask(began + timedelta(seconds=12))
    except Throttled as error:
        return (fa.now() - began).total_seconds(), error.delay
    raise AssertionError("the step always fails")


@pytest.mark.long
def test_the_delay_replaces_one_backoff():
    """It may exceed the maximum interval, survives a failover, and does not add attempts."""

    async def body(cluster: SimulatedCluster) -> None:
        handle = await cluster.client.start(patient)
        await cluster.sleep(1)
        view = await handle.describe()
        assert view.steps[0].last_failure.retry_after_ns is None, "older clients can read it"
        assert (view.steps[0].due_ns - view.started_ns) / NANOSECONDS == pytest.approx(7, abs=0.5)
        cluster.crash(cluster.owner(handle))
        assert await handle.result() == (pytest.approx(12, abs=0.5), 99)

    simulate_test(body, app=fa.App([patient]))


@fa.step(process=True, retry=fa.RetryPolicy(initial_interval=3600))
def in_a_process() -> int:
    if fa.step_info().attempt == 1:
        raise fa.RetryAfter("0")
    return fa.step_info().attempt


@pytest.mark.long
def test_a_process_step_sets_its_delay(tmp_path: Path):
    """The second attempt does not wait for the hour of the policy."""
    assert fa.run(in_a_process.run, data=tmp_path, timeout=50) == 2
