"""Which failures a stop excuses. ``tests/ext/stops`` stops real servers."""

import subprocess
import time
from contextlib import nullcontext

import pytest
import trio

import flowactor as fa
from flowactor.observability.events import AttemptFailed
from flowactor.steps import signal_reach
from tests.processes.services import signal_each

pytestmark = [pytest.mark.processes, pytest.mark.long]


@pytest.mark.parametrize(
    ("has_program", "is_signalled", "drains", "at_most_once", "is_repeated"),
    [
        (True, True, True, False, True),
        (True, False, True, False, False),
        (True, True, False, False, False),
        (False, True, True, False, False),
        (True, True, True, True, False),
    ],
)
async def test_only_a_disturbed_attempt_of_a_stopping_node_is_repeated(
    node_of, events, monkeypatch, *, has_program, is_signalled, drains, at_most_once, is_repeated
):
    """That takes a program, a signal to all child processes, and a drain."""
    of_other_tests = signal_reach.children_of("self")
    monkeypatch.setattr(signal_reach, "OWN_CHILDREN", set(of_other_tests))
    begun = []
    once = {"at_most_once": True} if at_most_once else {"retry": fa.FAIL_ON_ERROR}

    @fa.step(**once)
    def convert() -> None:
        begun.append(True)
        while drains and not node.steps.slots.is_draining:
            time.sleep(0.01)
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE) if has_program else nullcontext():
            if is_signalled:
                signal_each(signal_reach.children_of("self") - of_other_tests)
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
