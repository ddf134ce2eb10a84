"""Continue-as-new moves a run to a newer version of its workflow."""

import pytest
import trio

import flowactor as fa
from flowactor.levels import CONTINUE_IN_NEW_VERSION
from flowactor.observability.events import RunDiverged
from flowactor.testing import assert_replays
from tests.cluster.group.compaction import EAGER
from tests.cluster.harness import OUTSIDE, cluster
from tests.cluster.workflows import gated
from tests.released.recordings import recording


class Notes:
    def __init__(self) -> None:
        self.notes: list[str] = []

    @fa.signal
    def note(self, text: str) -> None:
        self.notes.append(text)

    @fa.query
    def noted(self) -> list[str]:
        return self.notes


@fa.workflow(name="Diary", version=1)
class DiaryV1(Notes):
    async def run(self, owner: str) -> str:
        await fa.wait_condition(lambda: "move" in self.notes)
        try:
            fa.continue_as_new(DiaryV2.run, self.notes, owner.upper())
        finally:
            await gated("leave")


@fa.workflow(name="Diary", version=2)
class DiaryV2(Notes):
    async def run(self, notes: list[str], owner: str) -> str:
        self.notes[:0] = notes
        await fa.wait_condition(lambda: "end" in self.notes or "back" in self.notes)
        if "back" in self.notes:
            fa.continue_as_new(DiaryV1.run, owner)
        return f"{await gated(owner)} in version {fa.workflow_info().version}"


@fa.workflow(name="Diary", version=1)
class CaughtBefore(Notes):
    """What ``Catches`` did in earlier releases, in which every move was an error."""

    async def run(self) -> str:
        return await gated("refused")


@fa.workflow(name="Diary", version=1)
class Catches(Notes):
    async def run(self) -> str:
        try:
            fa.continue_as_new(DiaryV2.run, ["end"], "ANN")
        except fa.WorkflowMisuse:
            return await gated("refused")


BOTH = fa.App([DiaryV1, DiaryV2])


async def moving(c, *, is_held: bool = False):
    OUTSIDE.open("ANN")
    if not is_held:
        OUTSIDE.open("leave")
    run = await c.client(1).start(DiaryV1.run, "ann", id="diary")
    await run.signal("note", "move")
    return run


async def finish(c, number: int = 1) -> None:
    run = c.client(number).get_handle("diary", result_type=str)
    await run.signal("note", "end")
    assert await run.result(timeout=30) == "ANN in version 2"


async def test_a_run_moves_with_its_ids_and_messages(tmp_path, autojump_clock):
    """Queries, lists, repeated starts, exports and forks all see the new version."""
    async with cluster(tmp_path, BOTH, 1) as c:
        client, run = c.client(1), await moving(c, is_held=True)
        await run.signal("note", "unread")
        OUTSIDE.open("leave")
        await trio.sleep(1)
        assert await run.query(Notes.noted) == ["move", "unread"]
        view = await run.describe()
        assert (view.version, view.run_id) == (2, run.run_id)
        assert [await client.select(type="Diary", version=n).count() for n in (1, 2)] == [0, 1]
        assert (await client.start(DiaryV1.run, "ann", id="diary")).run_id == run.run_id
        await finish(c)
        assert_replays(fa.App([DiaryV2]), await run.export())
        assert await (await run.fork(before=gated)).result() == "ANN in version 2"


@pytest.mark.long
async def test_every_node_changes_its_code(tmp_path, autojump_clock):
    """Standbys answer queries during the move, and take over after it without the old version."""
    async with cluster(tmp_path, BOTH) as c:
        await moving(c, is_held=True)
        OUTSIDE.open("leave")
        for number in (2, 3, 1) * 3:
            assert await c.client(number).get_handle("diary").query(Notes.noted) == ["move"]
        await c.stop(1)
        await c.start(1, app=fa.App([DiaryV2]))
        await c.settle()
        c.kill(2)
        await finish(c, 3)
        assert not c.seen(RunDiverged)
        await c.converge()


@pytest.mark.long
@pytest.mark.parametrize("size", [1, 3])
async def test_the_owner_lacks_the_new_version(tmp_path, autojump_clock, size):
    """The run waits for a node that has registered the version, and goes there."""
    async with cluster(tmp_path, fa.App([DiaryV1]), size) as c:
        run = await moving(c)
        await trio.sleep(5)
        view = await run.describe()
        assert view.status is fa.RunStatus.PARKED
        assert "Diary version 2 is not registered" in view.reason
        await c.stop(size)
        await c.start(size, app=BOTH)
        await c.settle()
        await finish(c)


@recording(BOTH, level=CONTINUE_IN_NEW_VERSION - 1)
async def move_before_its_level(c):
    run = await moving(c)
    await trio.sleep(5)
    view = await run.describe()
    assert (view.version, view.status) == (1, fa.RunStatus.PARKED)
    assert f"needs level {CONTINUE_IN_NEW_VERSION}" in view.reason


@pytest.mark.long
async def test_a_move_waits_for_the_upgrade(tmp_path, autojump_clock):
    """A run from before the upgrade moves as soon as the group has the level."""
    OUTSIDE.open("ANN")
    OUTSIDE.open("leave")
    async with move_before_its_level.upgraded(tmp_path) as c:
        await finish(c)


@recording(fa.App([CaughtBefore]), level=CONTINUE_IN_NEW_VERSION - 1)
async def caught_refusal_of_a_move(c):
    OUTSIDE.open("refused")
    await c.client(1).execute(CaughtBefore.run, id="old")


@pytest.mark.long
async def test_an_old_history_keeps_its_refusal(tmp_path, autojump_clock):
    """A run that has caught the error of an earlier release still gets that error in a replay."""
    async with caught_refusal_of_a_move.upgraded(tmp_path) as c:
        assert_replays(fa.App([Catches, DiaryV2]), await c.client(1).get_handle("old").export())


@pytest.mark.long
async def test_a_run_cannot_move_back(tmp_path, autojump_clock):
    """The error says what to do instead."""
    async with cluster(tmp_path, BOTH, 1) as c:
        run = await c.client(1).start(DiaryV2.run, ["back"], "ann")
        with pytest.raises(fa.WorkflowFailed, match="back to version 1: register the older code"):
            await run.result()


@pytest.mark.long
async def test_a_standby_learns_of_the_move_from_a_snapshot(tmp_path, autojump_clock):
    """It never applies the entry with the move, and still changes to the new code."""
    async with cluster(tmp_path, BOTH, compaction=EAGER) as c:
        await moving(c, is_held=True)
        await c.until(lambda: OUTSIDE.count("leave"))
        await c.converge()
        behind = next(number for number in (2, 3) if number != c.leader())
        before = c.node(behind).group.machine
        c.isolate(behind, silent=False)
        OUTSIDE.open("leave")
        for number in range(150):
            await c.client(1).variable("filler", int).set(number)
        await trio.sleep(20)
        c.heal()
        await c.until(lambda: c.node(behind).group.machine is not before, "it has a snapshot")
        assert await c.client(behind).get_handle("diary").query(Notes.noted) == ["move"]
        await finish(c, behind)
        assert not c.seen(RunDiverged)


@fa.workflow(name="poll", version=1)
async def poll_v1(cursor: int) -> str:
    fa.continue_as_new(poll_v2, f"page {cursor}")


@fa.workflow(name="poll", version=2)
async def poll_v2(cursor: str) -> str:
    return cursor


@fa.workflow
async def parent() -> str:
    return await fa.execute_child(poll_v1, 7)


@pytest.mark.long
async def test_a_parent_gets_the_result_of_the_new_version(tmp_path, autojump_clock):
    """Workflow functions move like classes do."""
    async with cluster(tmp_path, fa.App([parent, poll_v1, poll_v2]), 1) as c:
        assert await c.client(1).execute(parent) == "page 7"


@fa.workflow(name="Diary", version=2)
class NoHandler:
    async def run(self, notes: list[str], owner: str) -> str:
        return "a note is lost"


@fa.workflow(name="Diary", version=2)
class OtherArguments(NoHandler):
    @fa.signal
    def note(self, number: int) -> None: ...


@pytest.mark.long
@pytest.mark.parametrize(("unfit", "size"), [(NoHandler, 1), (OtherArguments, 3)])
async def test_a_signal_that_the_new_version_cannot_handle(tmp_path, autojump_clock, unfit, size):
    """The run is parked with the signal, and receives it once a handler is deployed."""
    async with cluster(tmp_path, fa.App([DiaryV1, unfit]), size) as c:
        run = await moving(c, is_held=True)
        await run.signal("note", "unread")
        OUTSIDE.open("leave")
        await trio.sleep(30)
        view = await run.describe()
        assert (view.status, view.version) == (fa.RunStatus.PARKED, 2)
        assert "cannot handle the accepted signal 'note'" in view.reason
        assert sum(event.kind == "parked" for event in await run.history()) == size
        await c.stop(1)
        await c.start(1, app=BOTH)
        await c.settle()
        await trio.sleep(5)
        assert await c.client(1).get_handle("diary").query(Notes.noted) == ["move", "unread"]
        await finish(c)
