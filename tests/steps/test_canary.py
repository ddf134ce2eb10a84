"""What the canary costs the steps that it watches."""

import weakref

import pytest
import trio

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
