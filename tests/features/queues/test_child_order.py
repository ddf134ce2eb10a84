"""The children of a run reach a queue in the order of their starts, with any number of groups."""

import pytest
import trio

import flowactor as fa
from flowactor.machine.queues.turns import TURNS
from tests.cluster.harness import OUTSIDE, cluster
from tests.features.messages.conftest import add_group


@fa.step
async def note(number: int) -> None:
    OUTSIDE.bump(str(number))


@fa.workflow
async def child(number: int) -> None:
    await note(number)


@fa.workflow
async def parent(keys: list[str], taken: int = -1, cancelled: int = -1) -> None:
    async def one(number: int, key: str) -> None:
        name = "parent" if number == taken else f"child-{number}"
        run = await fa.start_child(child, number, id=name, queue="q", key=key)
        await (run.terminate() if number == cancelled else run.result())

    await fa.gather(*(one(*each) for each in enumerate(keys)), return_exceptions=True)


APP = fa.App([child, parent], queues=[fa.Queue("q", concurrency=1)])


@pytest.mark.parametrize(
    "keys",
    [
        ["a"] * 12,
        *(pytest.param(list(x), marks=pytest.mark.long) for x in ([""] * 12, "abcdefghijkl")),
    ],
)
async def test_gathered_children_keep_their_order(autojump_clock, tmp_path, keys):
    """A start that is refused and a child that is ended early hold up nobody, and leave no rows."""
    async with cluster(tmp_path, APP, 1) as c:
        await add_group(c)
        await c.client(1).execute(parent, keys, 3, 9, id="parent")
        began = [int(name) for name, _, _ in OUTSIDE.done if name != "9"]
        assert began == [0, 1, 2, 4, 5, 6, 7, 8, 10, 11]
        await trio.sleep(2)
        (view,) = await c.client(1).queues.list()
        assert (view.waiting, view.running) == (0, 0)
        for group in c.node(1).groups.values():
            group.hand_over_rows()
            assert not group.state.scan(TURNS.name)
            assert not group.machine.outbox.lanes
