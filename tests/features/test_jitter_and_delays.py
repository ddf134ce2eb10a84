"""A retry policy's ``jitter``, and a ``delay`` that is a time."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

import flowactor as fa
from flowactor.codec.record_layouts import level_of_fields
from flowactor.ext.outbox import Start
from flowactor.limits import OLDEST_LEVEL
from flowactor.protocol.validation import readable_at
from tests.cluster.harness import cluster
from tests.cluster.upgrading import upgrade

HOUR = timedelta(hours=1)


@fa.step(retry=fa.RetryPolicy(initial_interval=1, jitter=timedelta(seconds=2)))
async def fail_once() -> None:
    if fa.step_info().attempt == 1:
        raise ConnectionError("the service is down")


@fa.workflow
async def backoff() -> float:
    began = fa.now()
    await fail_once()
    return (fa.now() - began).total_seconds()


@fa.workflow
async def tell_time() -> datetime:
    return fa.now()


@fa.workflow
async def wait_for_child(seconds: float) -> float:
    began = fa.now()
    time = await fa.execute_child(tell_time, delay=began + timedelta(seconds=seconds))
    return (time - began).total_seconds()


APP = fa.App([backoff, tell_time, wait_for_child])


async def backoffs(client):
    runs = [await client.start(backoff) for _ in range(12)]
    return [await run.result() for run in runs], runs[0].id


@pytest.mark.long
async def test_jitter_begins_with_the_level(tmp_path, autojump_clock):
    """An older cluster retries without jitter. Afterwards, older clients still read the runs."""
    async with cluster(tmp_path, APP, 1, level=OLDEST_LEVEL) as nodes:
        waits, _ = await backoffs(nodes.client(1))
        assert 1 <= min(waits) <= max(waits) < 1.25
        await upgrade(nodes, 1)
        waits, name = await backoffs(nodes.client(1))
        assert 1 <= min(waits) < max(waits) - 0.25 < 3
        serve = readable_at(OLDEST_LEVEL, nodes.client(1)._sender.send_as_it_is)
        exported = await fa.Client(SimpleNamespace(request=serve)).get_handle(name).export()
    assert level_of_fields(exported.rows) <= OLDEST_LEVEL


@pytest.mark.parametrize("jitter", [True, -1, float("nan"), float("inf"), "5s", None])
def test_an_invalid_jitter_is_refused(jitter):
    """That includes ``True``, which other libraries accept."""
    with pytest.raises(fa.ConfigurationError, match=r"RetryPolicy\.jitter"):
        fa.RetryPolicy(jitter=jitter)


async def test_a_delay_can_be_a_time(tmp_path, autojump_clock):
    """Clients and parents accept it. A past time means now, and a naive time is refused."""
    async with cluster(tmp_path, APP, 1) as nodes:
        client = nodes.client(1)
        view = await (await client.start(tell_time, delay=datetime.now(UTC) + HOUR)).describe()
        assert 3500 < (view.repair.delayed_until_ns - view.started_ns) / 1e9 <= 3600
        await client.execute(tell_time, delay=datetime.now(UTC) - HOUR)
        assert 2 <= await client.execute(wait_for_child, 2) < 3
        assert 0 <= await client.execute(wait_for_child, -60) < 1
        with pytest.raises(fa.InvalidInput, match="has no time zone"):
            await client.start(tell_time, delay=datetime.now(UTC).replace(tzinfo=None))


def test_the_row_of_an_outbox_keeps_the_time():
    """So the time does not depend on when the row is delivered."""
    time = datetime.now(UTC) + HOUR
    row = Start.of(fa.call(tell_time), None, time)
    assert row.not_before == pytest.approx(time.timestamp(), abs=1e-3, rel=0)
    with pytest.raises(fa.InvalidInput, match="has no time zone"):
        Start.of(fa.call(tell_time), None, time.replace(tzinfo=None))
