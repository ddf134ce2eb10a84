"""Repair and queues in a cluster that has a node of an earlier version."""

import pytest

import flowactor as fa
from tests.cluster.harness import cluster
from tests.cluster.upgrading import upgrade
from tests.features.messages.conftest import add_group
from tests.features.repair.workflows import BROKEN, Line, counts

LINES = fa.Queue("lines", concurrency=1)


@fa.workflow
class Foreman:
    async def run(self) -> list[str]:
        return await fa.execute_child(Line.run, ["child"], queue=LINES)


APP = fa.App([Line, Foreman], queues=[LINES])


@pytest.mark.long
async def test_clients_are_refused_and_code_waits_until_the_last_upgrade(tmp_path, autojump_clock):
    """Each refusal says what to do. Afterwards a run of the old level is forked."""
    async with cluster(tmp_path, APP, 3, level=3) as c:
        await add_group(c)
        await upgrade(c, 1, 2)
        client = c.client(1)
        BROKEN.add("b")
        failed = await client.start(Line.run, ["a", "b"])
        await failed.wait()
        BROKEN.clear()
        foreman, history = await client.start(Foreman.run), await failed.export()
        asked = {
            "fork": failed.fork,
            "bulk fork": client.select().fork,
            "pause": foreman.pause,
            "delete": failed.delete,
            "import": lambda: client.import_run(history),
            "queued start": lambda: client.start(Line.run, [], queue=LINES),
            "delayed start": lambda: client.start(Line.run, [], delay=1),
            "policy": lambda: client.start(Line.run, [], id=failed.id, if_closed="replace"),
            "signal with start": lambda: failed.signal(Line.note, "", start=fa.call(Line.run, [])),
            "debounce": lambda: client.debounce(Line.run, [], id="typing", quiet=1),
            "describe queue": lambda: client.queues.describe(LINES),
            "pause queue": lambda: client.queues.pause(LINES),
            "change queue": lambda: client.queues.change(LINES, concurrency=2),
        }
        for name, ask in asked.items():
            with pytest.raises(fa.Refused) as caught:
                await ask()
            assert "upgrade all nodes" in str(caught.value), name
        with pytest.raises(fa.DeadlineExceeded, match="when all nodes of the cluster are upgraded"):
            await foreman.result(2)
        others = [await client.start(Foreman.run) for _ in range(8)]
        assert (await client.list()).total == 10
        await upgrade(c, 3)
        assert [await run.result(30) for run in (foreman, *others)] == [["child"]] * 9
        assert await (await failed.fork()).result(30) == ["a", "b"]
        assert counts("ab") == [1, 2]
        await c.converge()
