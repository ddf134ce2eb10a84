"""The failure handler on three processes, while nodes are killed."""

import pytest
import trio

import flowactor as fa

pytestmark = [pytest.mark.processes, pytest.mark.long]


@fa.workflow
async def doomed(seconds: float) -> None:
    await fa.sleep(seconds)
    raise ValueError("bad row")


@fa.workflow
async def alarm(run: fa.FailedRun) -> tuple[str, str, str]:
    await fa.sleep(0.2)
    return run.run_id, run.status.value, fa.current_context()["tenant"]


app = fa.App([doomed], on_failure=alarm, queues=[fa.Queue("flowactor.alerts")])
APP = "tests.processes.test_alerts:app"


async def test_each_failed_run_starts_one_alert_under_kill_9(new_cluster):
    """Runs fail and time out before, during and after the death of each node."""
    cluster = new_cluster
    cluster.start(app=APP)
    await cluster.settle()
    async with cluster.client() as client:
        expected = []
        with cluster.awaiting("all alerts", 100):
            for number in sorted(cluster.nodes):
                with fa.context(tenant=f"tenant {number}"):
                    for tenths in range(10):
                        failing = await client.start(doomed, tenths / 10)
                        late = await client.start(doomed, 3600, timeout=0.1 + tenths / 10)
                        expected.append((failing.run_id, "failed", f"tenant {number}"))
                        expected.append((late.run_id, "timed_out", f"tenant {number}"))
                cluster.nodes[number].kill()
                await trio.sleep(1)
                cluster.start(number, app=APP)
                await cluster.leader()
            while await client.search("status=open").count():  # noqa: ASYNC110
                await trio.sleep(0.1)
            alerts = [each.workflow_id async for each in client.select(type=alarm)]
            reported = [tuple(await client.get_handle(each).result()) for each in alerts]
        # A run is also parked if its nodes are slow enough to lose their leases.
        assert sorted(each for each in reported if each[1] != "parked") == sorted(expected)
