"""What users may do to queues and schedules violates none of I96 to I99."""

import datetime as dt

import pytest

import flowactor as fa


@fa.workflow
class Nap:
    async def run(self) -> None:
        await fa.sleep(0.2)


@pytest.fixture
def flowactor_app():
    return fa.App(
        [Nap],
        queues=[fa.Queue("q", per_key=1, rate=fa.Rate(4, per=0.3))],
        schedules=[fa.Schedule("s", fa.call(Nap.run), cron="@yearly")],
    )


@pytest.mark.long
async def test_limits_may_change_under_waiting_runs(simulated_cluster):
    """Runs that began under the old rate do not count against the new one."""
    client = simulated_cluster.client
    runs = [await client.start(Nap.run, queue="q", key="ab"[n % 2], priority=n) for n in range(8)]
    await runs[0].result()
    await client.queues.change("q", per_key=None, rate=fa.Rate(2, per=1))
    for run in runs:
        await run.result()


@pytest.mark.long
async def test_triggers_overlap_and_a_backfill_repeats_a_deleted_run(simulated_cluster):
    """Neither is a fault of the schedule."""
    client, time = simulated_cluster.client, dt.datetime(2020, 1, 1, tzinfo=dt.UTC)
    for run in [await client.schedules.trigger("s") for _ in range(2)]:
        await run.result()
    for _ in range(2):
        assert await client.schedules.backfill("s", time, time) == 1
        await simulated_cluster.sleep(seconds=1)
        run = client.get_handle("s@2020-01-01T00:00:00Z")
        await run.result()
        await run.delete()
