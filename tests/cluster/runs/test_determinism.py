"""Every node constantly compares the workflow code with the recorded history."""

import re

import pytest
import trio

import flowactor as fa
from flowactor.machine.notices import RunParked
from flowactor.machine.replies import RunStatus
from flowactor.observability.events import RunDiverged
from tests.cluster.harness import OUTSIDE, cluster
from tests.cluster.workflows import gated


@fa.step(name="gated", retry=fa.RetryPolicy(maximum_attempts=9), start_to_close=900)
async def gated_differently(name: str) -> str:
    OUTSIDE.bump(name)
    return f"{name}!"


@fa.workflow(version=1, name="Order")
class Original:
    def __init__(self) -> None:
        self.notes: list[str] = []

    async def run(self) -> str:
        return await gated("pack") + await gated("ship")

    @fa.signal
    def note(self, text: str) -> None:
        self.notes.append(text)

    @fa.query
    def noted(self) -> list[str]:
        return self.notes


@fa.workflow(version=1, name="Order")
class Changed(Original):
    async def run(self) -> str:
        return await gated("weigh") + await gated("ship")


@fa.workflow(version=1, name="Order")
class Improved(Original):
    """Compatible changes: another step body, other retries and limits, and a new handler."""

    async def run(self) -> str:
        packed = await gated_differently("pack")
        return packed + await gated_differently("ship")

    @fa.query
    def how_many(self) -> int:
        return len(self.notes)


@fa.workflow(version=1)
class Chance:
    async def run(self) -> list[str]:
        drawn = [str(fa.random().random()), str(fa.uuid4()), fa.now().isoformat()]
        await fa.variable("drawn", drawn)
        await gated("between")
        drawn += [str(fa.random().random()), str(fa.uuid4())]
        await fa.variable("drawn again", drawn)
        await gated("after")
        return drawn


ORIGINAL, CHANGED = fa.App([Original]), fa.App([Changed])
IMPROVED = fa.App([Improved])


ASKED = "step gated with arguments ['{}'] at tests/cluster/runs/test_determinism.py, line {}, in {}"


def line_of(cls: type) -> int:
    """The line of the step call in ``run``."""
    return cls.run.__code__.co_firstlineno + 1


async def restart(c, app: fa.App) -> None:
    await c.stop()
    await c.start(app=app)
    await c.settle()


@pytest.mark.long
async def test_mismatch_parks_the_run_until_the_code_is_fixed(tmp_path, autojump_clock):
    """Code that makes another call than the recorded one parks the run. The reason shows both calls
    with file and line, and nothing of the wrong code is executed. Once the code is fixed, the
    run continues with the signals that arrived in the meantime.
    """
    async with cluster(tmp_path, ORIGINAL) as c:
        run = await c.client(1).start(Original.run, id="order")
        OUTSIDE.open("pack")
        await c.until(lambda: OUTSIDE.count("ship"), "the second step runs")

        await restart(c, CHANGED)
        await c.until(lambda: c.owner(run) == 0, "it is parked")
        for number in c.running:
            view = await c.client(number).get_handle("order").describe()
            assert view.status is RunStatus.PARKED
            recorded, produced = re.findall(r"(?:recorded|this code): (.*)", view.reason)
            assert recorded == ASKED.format("pack", line_of(Original), "Original.run")
            assert produced == ASKED.format("weigh", line_of(Changed), "Changed.run")
        with pytest.raises(fa.DeterminismViolation, match=r"(?s)no node can answer: .*Changed.run"):
            await c.client(2).get_handle("order").query(Original.noted)
        await c.client(2).get_handle("order").signal(Original.note, "kept meanwhile")
        assert OUTSIDE.count("weigh") == 0
        assert len(c.seen(RunParked)) == 3

        await restart(c, ORIGINAL)
        resumed = c.client(2).get_handle("order", result_type=str)
        await c.until(lambda: c.owner(run), "it is recovered")
        assert await resumed.resume()
        assert not await resumed.resume()
        OUTSIDE.open("ship")
        assert await resumed.result() == "packship"
        assert await resumed.query(Original.noted) == ["kept meanwhile"]
        assert OUTSIDE.count("pack") == 1
        await c.converge()


@pytest.mark.long
async def test_run_resumed_with_wrong_code_is_parked_again(tmp_path, autojump_clock):
    """An operator resumes the run before the code is fixed."""
    async with cluster(tmp_path, ORIGINAL) as c:
        run = await c.client(1).start(Original.run, id="order")
        await c.until(lambda: OUTSIDE.count("pack"), "the first step runs")
        await restart(c, CHANGED)
        await c.until(lambda: c.owner(run) == 0, "it is parked")
        seen = c.client(3).get_handle("order")
        for _ in range(3):
            assert await seen.resume()
            await c.until(lambda: c.owner(run) == 0, "it is parked again")
        view = await seen.describe()
        assert view.status is RunStatus.PARKED
        assert "Changed.run" in view.reason
        await c.converge()


@pytest.mark.long
async def test_standby_with_other_code_is_reported(tmp_path, autojump_clock):
    """A standby whose code disagrees with the history reports both calls. The run continues at its
    owner, and another node answers the standby's queries.
    """
    async with cluster(tmp_path, {1: ORIGINAL, 2: ORIGINAL, 3: CHANGED}) as c:
        run = await c.client(1).start(Original.run)
        await run.signal(Original.note, "mine")
        await c.until(lambda: c.seen(RunDiverged, 3), "node 3 notices")
        assert not c.seen(RunDiverged, 1, 2)
        for number, diverged in [(1, False), (2, False), (3, True)]:
            seen = c.client(number).get_handle(run.id)
            shown = (await seen.describe()).diverged
            assert bool(shown) is diverged
            assert not diverged or ("Original.run" in shown and "Changed.run" in shown)
            assert await seen.query(Original.noted) == ["mine"]
        OUTSIDE.open("pack")
        OUTSIDE.open("ship")
        assert await run.result() == "packship"
        assert OUTSIDE.count("weigh") == 0
        await c.converge()


@pytest.mark.long
async def test_owner_with_other_code_parks_the_run(tmp_path, autojump_clock):
    """A run is reassigned to a node whose code disagrees with the history."""
    async with cluster(tmp_path, {1: ORIGINAL, 2: CHANGED, 3: CHANGED}) as c:
        run = await c.client(1).start(Original.run)
        OUTSIDE.open("pack")
        await c.until(lambda: OUTSIDE.count("ship"), "the second step runs")
        c.kill(1)
        await c.dead(1)
        await c.until(lambda: c.seen(RunParked, 2, 3), "it is parked")
        view = await c.client(2).get_handle(run.id).describe()
        assert view.status is RunStatus.PARKED
        assert "Changed.run" in view.reason
        assert OUTSIDE.count("weigh") == 0


@pytest.mark.long
async def test_compatible_changes(tmp_path, autojump_clock):
    """Open runs continue with a changed body, other retries and limits, and a new handler."""
    async with cluster(tmp_path, ORIGINAL) as c:
        run = await c.client(1).start(Original.run, id="order")
        OUTSIDE.open("pack")
        await c.until(lambda: OUTSIDE.count("ship"), "the second step runs")
        await restart(c, IMPROVED)
        seen = c.client(3).get_handle(run.id, result_type=str)
        assert await seen.result() == "packship!"
        assert await seen.query(Improved.how_many) == 0
        assert not c.seen(RunDiverged)


@pytest.mark.long
@pytest.mark.parametrize("how", ["hot", "restarted"])
async def test_time_randomness_and_uuids_are_replayed(tmp_path, autojump_clock, how):
    """``fa.now``, ``fa.random`` and ``fa.uuid4`` return the same values on a standby that takes
    over, and after a replay of the history.
    """
    async with cluster(tmp_path, fa.App([Chance])) as c:
        run = await c.client(1).start(Chance.run, id="chance")
        await c.until(lambda: OUTSIDE.count("between"), "the first part is done")
        before = await run.variable("drawn", list[str])
        if how == "hot":
            c.kill(1)
            await c.dead(1)
        else:
            await restart(c, fa.App([Chance]))
        OUTSIDE.open("between")
        OUTSIDE.open("after")
        drawn = await c.client(2).get_handle("chance", result_type=list[str]).result()
        assert drawn[:3] == before
        assert len(set(drawn)) == 5
        await trio.sleep(1)
        assert not c.seen(RunDiverged)
        await c.converge()
