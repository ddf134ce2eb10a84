"""Steps in worker processes: killed when their time is up, and never missed."""

import os
from pathlib import Path

import pytest

from flowactor.observability.events import StepAbandoned
from tests.steps.computing import Computes, Fails, ProcessId, app

pytestmark = pytest.mark.processes


def runs(pid: int) -> bool:
    return Path(f"/proc/{pid}").exists()


@pytest.mark.long
async def test_a_process_runs_steps_one_after_another(node_of):
    """It knows the step's arguments and attempt, is used again, and ends with the node."""
    async with node_of(app, embedded=True) as node:
        first, answer = await node.client.execute(ProcessId.run)
        again, _ = await node.client.execute(ProcessId.run)
        assert answer == 7
        assert first == again != os.getpid()
    assert not runs(first)


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "told"),
    [
        ("fails", "LookupError: not there"),
        ("exits", "NonRetryableError: step exits raised SystemExit: enough"),
        ("crashes", "Unavailable: the process of step crashes ended with code 7"),
    ],
)
async def test_errors_come_back_from_a_process(node_of, name, told):
    """Also that of a process which is gone."""
    async with node_of(app, embedded=False) as node:
        assert await node.client.execute(Fails.run, name) == told
        assert node.steps.slots.taken == 0


@pytest.mark.long
async def test_a_process_is_killed_when_its_time_is_up(node_of, events, tmp_path):
    """A loop that never ends is really ended: nothing is left behind."""
    path = tmp_path / "pid"
    async with node_of(app, embedded=False) as node:
        assert await node.client.execute(Computes.run, str(path)) == "start_to_close"
        assert not runs(int(path.read_text()))
        assert node.steps.slots.taken == 0
    assert not [event for event in events if isinstance(event, StepAbandoned)]
