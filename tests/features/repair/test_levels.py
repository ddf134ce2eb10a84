"""Repair and queues for runs from a level that had neither."""

import pytest

import flowactor as fa
from tests.features.messages.conftest import add_group
from tests.features.repair.workflows import BROKEN, Line, counts
from tests.released.recordings import recording

LINES = fa.Queue("lines", concurrency=1)


@fa.workflow
class Foreman:
    async def run(self) -> list[str]:
        return await fa.execute_child(Line.run, ["child"], queue=LINES)


APP = fa.App([Line, Foreman], queues=[LINES])


@recording(APP, level=3, size=3)
async def runs_before_repair(c):
    await add_group(c)
    BROKEN.add("b")
    await (await c.client(1).start(Line.run, ["a", "b"], id="failed")).wait()
    BROKEN.clear()
    for number in range(9):
        foreman = await c.client(1).start(Foreman.run, id=f"foreman-{number}")
    with pytest.raises(fa.DeadlineExceeded, match="when all nodes of the cluster are upgraded"):
        await foreman.result(2)


@pytest.mark.long
async def test_waiting_code_continues_and_an_old_run_is_forked(tmp_path, autojump_clock):
    """The runs that were parked at a queued child are in two groups."""
    async with runs_before_repair.upgraded(tmp_path) as c:
        run = c.client(1).get_handle
        assert [await run(f"foreman-{n}").result(30) for n in range(9)] == [["child"]] * 9
        assert await (await run("failed").fork()).result(30) == ["a", "b"]
        assert counts("ab") == [0, 1]
        await c.converge()
