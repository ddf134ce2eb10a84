"""Sagas on whole nodes."""

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import OUTSIDE
from tests.features.messages.family import Broken

ONCE = fa.FAIL_ON_ERROR


@fa.step(retry=ONCE)
async def do(number: int) -> int:
    OUTSIDE.bump(f"do {number}")
    if number == 4:
        raise Broken("the fourth")
    if number == 5:
        await trio.sleep_forever()
    return number


@fa.step(retry=ONCE)
async def undo(number: int) -> None:
    if OUTSIDE.bump(f"undo {number}") < 3 and number == 2:
        raise OSError("not now")


@fa.workflow
class Books:
    async def run(self, numbers: list[int], afterwards: bool = False) -> None:
        async with fa.saga() as saga:
            for number in numbers:
                if afterwards:
                    saga.on_failure(undo, await do(number) or "no number")
                else:
                    await saga.step(do, number, undo=undo)


APP = fa.App([Books])


def undone():
    return [int(name[5:]) for name, *_ in OUTSIDE.done if name.startswith("undo")]


@pytest.mark.long
@pytest.mark.parametrize(("size", "afterwards"), [(1, True), (3, False)])
async def test_steps_are_undone_last_first_over_a_crash(nodes, autojump_clock, size, afterwards):
    """The second undo fails twice. The error of the block is that of the run."""
    async with nodes(size, app=APP) as c:
        await c.client(1).start(Books.run, [1, 2, 3, 4], afterwards, id="trip")
        await c.until(lambda: OUTSIDE.count("undo 2"))
        await trio.sleep(0.5)
        c.kill(1)
        await c.dead(1)
        await c.start(1)
        with pytest.raises(fa.WorkflowFailed, match="Broken: the fourth"):
            await c.client(1).get_handle("trip").result()
        assert undone() == [4, 3, 2, 2, 2, 1][afterwards:]


async def test_a_cancellation_undoes_but_a_success_or_a_shutdown_does_not(nodes, autojump_clock):
    """The cancelled step is undone too."""
    async with nodes(app=APP) as c:
        await c.client(1).execute(Books.run, [1, 2])
        run = await c.client(1).start(Books.run, [1, 2, 5, 6])
        await c.until(lambda: OUTSIDE.count("do 5"))
        assert undone() == []
        await run.cancel()
        assert (await run.wait()).status is fa.RunStatus.CANCELLED
        await c.client(1).start(Books.run, [1, 5])
        await c.until(lambda: OUTSIDE.count("do 5") == 2)
    assert undone() == [5, 2, 2, 2, 1]


async def test_a_wrong_undo_does_not_hold_up_the_others(nodes, autojump_clock):
    """Its error is raised after them."""
    async with nodes(app=APP) as c:
        with pytest.raises(fa.WorkflowFailed, match="arguments of step undo"):
            await c.client(1).execute(Books.run, [1, 0, 3, 4], True)
        assert undone() == [3, 1]


@fa.workflow
class Delegates:
    async def run(self) -> list[str]:
        notes: list[str] = []
        try:
            async with fa.saga() as saga:
                saga.on_failure(lambda: notes.append("undone"))
                child = await fa.start_child(Books.run, [4])
                saga.on_failure(child.cancel)
                saga.on_failure(fa.get_handle("deleted").cancel)
                await child.result()
        except fa.WorkflowFailed:
            notes.append("failed")
        return notes


@pytest.mark.long
async def test_undos_with_nothing_to_wait_for_are_not_repeated(nodes, autojump_clock):
    """The child has ended before it is cancelled, and the lambda returns nothing to await."""
    async with nodes(app=fa.App([Books, Delegates])) as c:
        run = await c.client(1).start(Delegates.run)
        assert await run.result(timeout=10) == ["undone", "failed"]
