"""Nodes inside programs, as processes: what the program does is no concern of the cluster."""

import os
import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from functools import partial

import pytest
import trio

from tests.processes.nodes import ROOT
from tests.processes.outside import FOLDER
from tests.processes.unruly import Quick, Sleeps

pytestmark = pytest.mark.processes

UNRULY = "tests.processes.unruly:app"
BLOCKED_SECONDS = 5.0
SOON_SECONDS = 1.5
"""An election takes longer, and so does a lease; a busy machine needs less."""


@contextmanager
def embedded_node(cluster, number, loop):
    """The third node of the cluster, in a program of its own."""
    listen, peers = cluster.addresses[number], ",".join(cluster.addresses.values())
    data = str(cluster.outside.folder / "embedded")
    command = [sys.executable, "-m", "tests.processes.embedding"]
    with subprocess.Popen(
        [*command, loop, listen, peers, data, str(BLOCKED_SECONDS)],
        cwd=ROOT,
        env=os.environ | {FOLDER: str(cluster.outside.folder)},
        stdout=subprocess.PIPE,
        text=True,
    ) as program:
        try:
            yield program
        finally:
            program.kill()


async def lead(client):
    """The leader and the term of the group that has the runs."""
    [group] = [group for group in (await client.status()).groups if group.group == 1]
    return group.leader, group.term


@pytest.mark.long
@pytest.mark.parametrize("loop", ["trio", "asyncio"])
async def test_a_program_that_blocks_its_loop_does_not_block_its_node(new_cluster, loop):
    """The node leads and owns runs. Nobody notices that its program does nothing for seconds."""
    with embedded_node(new_cluster, 3, loop) as program:
        new_cluster.start(1, 2, app=UNRULY)
        read = partial(trio.to_thread.run_sync, program.stdout.readline)
        assert await read() == f"{new_cluster.addresses[3]}\n"
        async with new_cluster.client(3) as inside, new_cluster.client(1, 2) as outside:
            await outside.execute(Quick.run)
            await outside.cluster.transfer(1, 3)
            run = await inside.start(Sleeps.run, BLOCKED_SECONDS + 1)
            owner = (await run.describe()).owner
            before = await lead(outside)
            program.send_signal(signal.SIGUSR1)
            assert await read() == "blocked\n"
            end = time.monotonic() + BLOCKED_SECONDS - SOON_SECONDS
            while (asked := time.monotonic()) < end:
                for client in (inside, outside):
                    assert await client.execute(Quick.run) == 1
                assert time.monotonic() - asked < SOON_SECONDS
            assert await read() == "free\n"
            assert await lead(outside) == before
            assert before[0] == 3
            assert (await run.describe()).owner == owner
            assert await run.result() == "slept"
            assert "owner_changed" not in [event.kind for event in await run.history()]
