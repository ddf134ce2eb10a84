"""Messages of runs that continue as new, or outlive those to whom they talk."""

import pytest
import trio

import flowactor as fa
from flowactor.cli.output import Output
from flowactor.cli.run_tables import print_family
from flowactor.workflow.engine import scheduler
from tests.features.messages.family import Broken, Claims, Listens, Square


@fa.workflow
class Polls:
    async def run(self, turns: int) -> list[list[str]]:
        other = fa.get_handle("target")
        with fa.move_on_after(1 if turns else 1000):
            return list(await fa.gather(other.result(), other.result()))
        return fa.continue_as_new(self.run, turns - 1)


@fa.workflow
class Lingers:
    """A handler delays its new history."""

    def __init__(self) -> None:
        self.notes: list[str] = []

    async def run(self) -> None:
        await fa.wait_condition(lambda: fa.workflow_info().open_handlers > 0)
        fa.continue_as_new(self.run)

    @fa.signal
    async def linger(self) -> None:
        await fa.sleep(10)
        raise Broken("the handler")

    @fa.signal
    def note(self, text: str) -> None:
        self.notes.append(text)

    @fa.query
    def noted(self) -> list[str]:
        return self.notes


@fa.workflow
class Regrets:
    async def run(self) -> None:
        async with fa.saga() as saga:
            child = await fa.start_child(Square.run, 2, retention=fa.Retention(completed=1))
            saga.on_failure(child.cancel)
            await fa.sleep(5)
            raise Broken("too late")


@fa.workflow
class Collects:
    async def run(self) -> bool:
        await fa.execute_child(Square.run, 2**30)
        return fa.workflow_info().history_is_long


@fa.workflow
class Calls:
    async def run(self) -> None:
        other = fa.get_handle("target")
        await other.update(Listens.add, "quick")
        await fa.gather(
            fa.get_handle("nobody").result(),
            other.update(Listens.add, "slow"),
            other.result(),
            return_exceptions=True,
        )


@fa.step
async def prepare() -> None:
    pass


@fa.workflow
class Retries(Claims):
    async def run(self, taken: str) -> str:
        await prepare()
        return await super().run(taken)


APP = fa.App([Polls, Lingers, Regrets, Collects, Calls, Retries, Listens, Square])


@pytest.mark.long
async def test_waits_of_earlier_histories_do_not_pile_up(nodes, autojump_clock):
    """The end of the target is sent only to the code that still waits."""
    async with nodes(app=APP) as c:
        target = await c.client(1).start(Listens.run, id="target")
        polls = await c.client(1).start(Polls.run, 10)
        await trio.sleep(20)
        await polls.pause()
        await target.signal(Listens.stop)
        await target.result()
        assert len(c.node(1).group.machine.runs[polls.run_id].inbox) <= 2
        await polls.resume()
        assert await polls.result(5) == [[], []]


@pytest.mark.parametrize("end", ["cancelled", "failed"])
async def test_a_run_that_does_not_continue_gets_its_signals(nodes, autojump_clock, end):
    """They were kept for a new object, which never comes."""
    async with nodes(app=APP) as c:
        run = await c.client(1).start(Lingers.run)
        await run.signal(Lingers.linger)
        for text in "ab":
            await run.signal(Lingers.note, text)
        assert await run.query(Lingers.noted) == []
        if end == "cancelled":
            await run.cancel()
        assert (await run.wait()).status.value == end
        assert await run.query(Lingers.noted) == ["a", "b"]


async def test_an_undo_for_a_deleted_run_is_left_out(nodes, autojump_clock):
    """Its retention has ended, so no repetition would find it."""
    async with nodes(app=APP) as c:
        run = await c.client(1).start(Regrets.run)
        with pytest.raises(fa.WorkflowFailed, match="too late"):
            await run.result(30)


async def test_results_of_children_make_a_history_long(nodes, autojump_clock, monkeypatch):
    """They count like those of steps."""
    monkeypatch.setattr(scheduler, "LONG_HISTORY_BYTES", 5)
    async with nodes(app=APP) as c:
        assert await c.client(1).execute(Collects.run)


@pytest.mark.long
async def test_waits_for_other_runs_are_named(nodes, autojump_clock, capsys):
    """Also after a restart, but not those that have a reply or were refused."""
    async with nodes(app=APP) as c:
        await c.client(1).start(Listens.run, id="target")
        await c.client(1).start(Calls.run, id="calls")
        await trio.sleep(1)
        await c.stop()
        await c.start()
        run = c.client(1).get_handle("calls")
        waits = "waits for the result of 'target'; update add of 'target'$"
        with pytest.raises(fa.DeadlineExceeded, match=waits):
            await run.result(1)
        print_family(Output(as_json=False), await run.describe(), ())
        assert "update add" in capsys.readouterr().out


@pytest.mark.long
async def test_a_fork_does_not_cancel_a_run_that_has_the_id_of_its_child(nodes, autojump_clock):
    """It stops waiting before it learns that the start is refused."""
    async with nodes(app=APP) as c:
        other = await c.client(1).start(Square.run, 3, 100, id="taken")
        run = await c.client(1).start(Retries.run, "taken")
        await run.result()
        await (await run.fork(prepare)).result()
        assert await other.result() == 9
