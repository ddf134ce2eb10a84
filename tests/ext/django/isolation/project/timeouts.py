"""Async tasks that exceed their time limit while they wait in ``asyncio.gather``."""

import asyncio

import pytest
from traces import RUNNING, run_until_cancelled

import flowactor as fa
from flowactor.ext.django import get_client
from flowactor.ext.django.framework import task


@task
async def export():
    await asyncio.gather(asyncio.Event().wait(), run_until_cancelled(cleanup_seconds=1))


@task
async def export_remotely():
    await export.func()


def still_running():
    """Yield for each task whether its coroutine is running once the task has failed."""
    for each in (export, export_remotely):
        with pytest.raises(fa.WorkflowFailed, match="start_to_close"):
            get_client().get_handle(each.enqueue().id).result()
        yield RUNNING.exists()
