"""pydantic-ai's own suite for durable engines, against a real node.

A recovery is a real second attempt: the first one records part of the earlier run and fails.
"""

import asyncio
import itertools

import pytest
from pydantic_ai.durable_exec.conformance import DurableEngineSuite, EngineRun

import flowactor as fa
from flowactor.ext.pydantic_ai import Durable

JOBS = {}
NUMBERS = itertools.count()


@fa.step(loop="asyncio", retry=fa.RetryPolicy(initial_interval=0.001))
async def job(name: str) -> None:
    agent, prompt, kept, outcomes = JOBS[name]
    info = fa.step_info()
    if kept is not None and info.attempt == 1:
        for key, value in kept:
            await info.reporter.save_checkpoint(key, value)
        raise ConnectionError("crash")
    try:
        outcomes.append((await agent.run(prompt, run_id=name.partition(".")[0])).output)
    except Exception as error:  # noqa: BLE001  # the suite checks it
        outcomes.append(error)


class Engine:
    name = "flowactor"

    def __init__(self, client):
        self._client = client
        self._records = {}

    def durability(self):
        return Durable()

    async def run(self, agent, prompt):
        return await asyncio.to_thread(self._run, f"run-{next(NUMBERS)}", agent, prompt, None)

    async def recover(self, run, *, after=None):
        agent, prompt, *_ = JOBS[run.id]
        kept = self._records[run.id][:after]
        return await asyncio.to_thread(self._run, f"{run.id}.{next(NUMBERS)}", agent, prompt, kept)

    def _run(self, name, agent, prompt, kept):
        JOBS[name] = agent, prompt, kept, (outcomes := [])
        run = self._client.start(job.run, name)
        run.result(60)
        events = [event for event in run.history() if event.kind == "checkpoint"]
        record = self._records[name] = [(e.detail.removeprefix("job: "), e.payload) for e in events]
        return EngineRun(id=name, output=outcomes[0], units=[key for key, _ in record])


@pytest.fixture(scope="module")
def anyio_backend():
    return "asyncio"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    data = tmp_path_factory.mktemp("node")
    config = fa.NodeConfig(data=data, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([job], loop="asyncio"), config) as running:
        yield running


class TestFlowactor(DurableEngineSuite):
    @pytest.fixture
    def engine(self, node):
        """The adapter through which the suite runs and recovers its agents."""
        return Engine(node.client)
