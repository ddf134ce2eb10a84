"""Which failures a stop excuses. ``tests/ext/stops`` stops real servers."""

import subprocess
import time

import pytest
import trio

import flowactor as fa
from flowactor.observability.events import AttemptFailed
from flowactor.steps import stopping

pytestmark = [pytest.mark.processes, pytest.mark.long]

KILLED = ["/bin/sh", "-c", "kill $$"]


@pytest.mark.parametrize(
    ("has_program", "drains", "at_most_once", "is_repeated"),
    [
        (True, True, False, True),
        (True, False, False, False),
        (False, True, False, False),
        (True, True, True, False),
    ],
)
async def test_only_a_disturbed_attempt_of_a_stopping_node_is_repeated(
    node_of, events, monkeypatch, *, has_program, drains, at_most_once, is_repeated
):
    """An ordinary bug during a drain is final, and so is a killed program without a drain."""
    monkeypatch.setattr(stopping, "_has_signalled_child", lambda: False)  # left by other tests
    begun = []
    once = {"at_most_once": True} if at_most_once else {"retry": fa.RetryPolicy(maximum_attempts=1)}

    @fa.step(**once)
    def convert() -> None:
        begun.append(True)
        while drains and not node.steps.slots.is_draining:
            time.sleep(0.01)
        if has_program:
            subprocess.call(KILLED)
        raise ValueError("no video")

    async with node_of(fa.App([convert]), embedded=True) as node:
        await node.client.start(convert.run)
        while not begun:  # noqa: ASYNC110
            await trio.sleep(0.01)
        if drains:
            await node.drain()
        while not (failed := [x for x in events if isinstance(x, AttemptFailed)]):  # noqa: ASYNC110
            await trio.sleep(0.01)
    assert ("was cut off" in repr(failed)) == is_repeated
    assert "no video" in repr(failed)
