"""A node warns about a worker that would give an agent's tools other idempotency keys."""

import pytest

import flowactor as fa
from flowactor.levels import AGENT_KEYS
from flowactor.observability.events import WorkerOutdated


@fa.step(on="gpu")
async def ordinary() -> int:
    return 1


@fa.step(on="gpu")
async def with_checkpoints() -> int:
    return await fa.compute("tool", lambda: 1)


@pytest.mark.long
@pytest.mark.parametrize("cluster_level", [AGENT_KEYS - 1, AGENT_KEYS])
@pytest.mark.parametrize("worker_level", [AGENT_KEYS - 1, AGENT_KEYS])
async def test_one_warning_for_each_step_with_checkpoints(
    cluster_level, worker_level, sites, autojump_clock, monkeypatch
):
    """All steps keep working, and there is no warning before the level has risen."""
    monkeypatch.setattr("flowactor.worker.LEVEL", worker_level)
    app = fa.App([ordinary, with_checkpoints])
    async with sites(app=app, level=cluster_level) as site:
        await site.start("w", app)
        for number, step in enumerate([ordinary, with_checkpoints] * 2):
            handle = await site.client.start(step.run, id=f"run-{number}")
            assert await handle.result() == 1
        warned = [(x.name, x.step, x.workflow_id) for x in site.nodes.seen(WorkerOutdated, 1)]
    assert warned == ([("w", "with_checkpoints", "run-1")] if worker_level < cluster_level else [])
