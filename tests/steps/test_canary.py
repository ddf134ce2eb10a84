"""What the canary costs the steps that it watches."""

import weakref

import pytest
import trio

from flowactor.steps import signal_reach
from flowactor.steps.jobs import Job
from flowactor.steps.signal_reach import Canary

pytestmark = pytest.mark.processes


async def test_the_canary_keeps_no_job_alive():
    """Jobs that pile up between two samples cause garbage collections, which slow all steps."""
    canary = Canary(lambda: False)
    async with trio.open_nursery() as tasks:
        tasks.start_soon(canary.watch)
        job = Job(None, None, None, lambda: None)
        canary.note_job(job)
        reference = weakref.ref(job)
        del job
        assert reference() is None
        tasks.cancel_scope.cancel()


@pytest.mark.long
@pytest.mark.parametrize("script", ["echo warning >&2; cat", "exit 1"])
async def test_the_canary_is_not_restarted_in_a_loop(monkeypatch, script):
    """It prints a warning, or cannot run at all. Neither is taken for a signal."""
    starts = []
    monkeypatch.setattr(signal_reach, "_RESTART_SECONDS_MIN", 30)
    monkeypatch.setattr(signal_reach, "has_programs", lambda: True)
    monkeypatch.setattr(
        signal_reach, "_idle_command", lambda: starts.append(script) or ["sh", "-c", script]
    )
    canary = Canary(lambda: False)
    async with trio.open_nursery() as tasks:
        tasks.start_soon(canary.watch)
        job = Job(None, None, None, lambda: None)
        canary.note_job(job)
        await trio.sleep(0.5)
        assert not canary.has_hit_programs()
        tasks.cancel_scope.cancel()
    assert len(starts) == 1
