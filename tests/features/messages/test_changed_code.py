"""Code changes while runs are open: patches, and the calls of children."""

from dataclasses import make_dataclass
from datetime import UTC, datetime

import pytest
import trio

import flowactor as fa
from flowactor.limits import NANOSECONDS
from flowactor.observability.events import RunDiverged
from tests.features.messages.family import ending


@fa.step
async def say(word: str) -> str:
    return word


async def old():
    return await say("old")


async def both():
    return await (new() if fa.patched("wording") else old())


async def deprecated():
    fa.deprecate_patch("wording")
    return await new()


async def new():
    await fa.sleep(0.1)
    return await say("new")


def app_with(code):
    @fa.workflow
    class Changes:
        """Passes the changed place twice, each time after a signal."""

        def __init__(self) -> None:
            self.permits = 0

        async def run(self) -> list[str]:
            await fa.wait_condition(lambda: self.permits > 0)
            first = await code()
            await fa.wait_condition(lambda: self.permits > 1)
            return [first, await code()]

        @fa.signal
        def go(self) -> None:
            self.permits += 1

    return fa.App([Changes])


async def deploy(c, code, *numbers):
    for number in numbers or c.members:
        await c.stop(number)
        await c.start(number, app=app_with(code))
        await c.settle()


async def begin(c, name):
    run = await c.client(1).start("Changes", id=name)
    await run.signal("go")
    await trio.sleep(1)


async def finish(c, name):
    run = c.client(1).get_handle(name)
    await run.signal("go")
    return await run.result(10)


@pytest.mark.long
@pytest.mark.parametrize("told_by", ["time", "id"])
async def test_runs_of_a_bad_deploy_and_older_runs_both_continue(nodes, autojump_clock, told_by):
    """The guide's way out works when a change was deployed without a patch."""

    async def repaired():
        if told_by == "time":
            had_change = fa.now() >= bad_deploy
        else:
            had_change = fa.workflow_info().workflow_id == "during"
        return await (new() if fa.patched("wording") or had_change else old())

    async with nodes(1, app=app_with(old)) as c:
        await begin(c, "older")
        bad_deploy = datetime.fromtimestamp(c.members[1].clock.now_ns() / NANOSECONDS, UTC)
        await deploy(c, new)
        await begin(c, "during")
        older = c.client(1).get_handle("older")
        await older.signal("go")
        await trio.sleep(3)
        assert (await older.describe()).status is fa.RunStatus.PARKED
        await deploy(c, repaired)
        await begin(c, "later")
        assert (await c.client(1).get_handle("older").result(10))[0] == "old"
        assert await finish(c, "during") == await finish(c, "later") == ["new", "new"]


@pytest.mark.long
@pytest.mark.parametrize("size", [1, 3])
async def test_runs_of_all_ages_keep_their_way(nodes, autojump_clock, size):
    """Patch, deprecate, remove. No standby disagrees with a run of the deprecating code."""
    async with nodes(size, app=app_with(old)) as c:
        await begin(c, "past")
        await c.client(1).start("Changes", id="before")
        await deploy(c, both)
        await begin(c, "before")
        await begin(c, "patched")
        assert await finish(c, "past") == ["old", "old"]
        await deploy(c, deprecated, 1)
        await begin(c, "deprecated")
        assert await finish(c, "before") == ["new", "new"]
        await deploy(c, new)
        await begin(c, "removed")
        for name in ("patched", "deprecated", "removed"):
            assert await finish(c, name) == ["new", "new"]
        assert not c.seen(RunDiverged)


@pytest.mark.long
async def test_a_patch_that_goes_too_early_parks_the_old_run(nodes, autojump_clock):
    """It continues by itself once the old branch is back."""
    async with nodes(app=app_with(old)) as c:
        await begin(c, "past")
        await deploy(c, deprecated)
        with pytest.raises(fa.DeadlineExceeded, match="parked"):
            await finish(c, "past")
        await deploy(c, both)
        assert await c.client(1).get_handle("past").result() == ["old", "old"]


@pytest.mark.long
async def test_the_options_of_a_child_may_change_but_not_its_arguments(nodes, autojump_clock):
    """The reason shows the recorded start."""

    def calling(*args, **options):
        return lambda: ending(fa.execute_child("Nothing", *args, **options))

    async with nodes(app=app_with(calling(1))) as c:
        await begin(c, "a")
        await begin(c, "b")
        await deploy(c, calling(1, timeout=5, version=2, on_parent_close="terminate"))
        assert await finish(c, "a") == ["UnknownWorkflowType"] * 2
        await deploy(c, calling(2))
        with pytest.raises(fa.DeadlineExceeded, match=r"recorded: start Nothing .* \[1\]"):
            await finish(c, "b")


async def test_the_argument_of_a_child_may_gain_a_field(nodes, autojump_clock):
    """The recorded value is compared as the class of today writes it."""

    def calling(**fields):
        item = make_dataclass("Item", [(name, int, value) for name, value in fields.items()])

        @fa.workflow
        class Child:
            async def run(self, value: item) -> None: ...

        return lambda: ending(fa.execute_child(Child.run, item()))

    async with nodes(app=app_with(calling(a=1))) as c:
        await begin(c, "a")
        await deploy(c, calling(a=1, b=2))
        assert await finish(c, "a") == ["UnknownWorkflowType"] * 2
