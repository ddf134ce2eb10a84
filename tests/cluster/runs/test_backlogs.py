"""Large backlogs are worked off in portions, between which the node does its other work."""

from types import SimpleNamespace

import pytest
import trio

import flowactor as fa
from flowactor.cluster.runs.run_scheduler import RunScheduler
from flowactor.concurrency import Mailbox
from flowactor.levels import CHILDREN_IN_PORTIONS
from flowactor.limits import ACTIVATION_CHILDREN_MAX, PASS_SECONDS
from flowactor.machine.notices import Advanced
from tests.released.recordings import recording


async def test_other_tasks_run_while_many_runs_get_their_turns(autojump_clock, nursery):
    """Each turn takes a millisecond here, and the runs keep their order."""
    scheduler, turns, seen = RunScheduler(), [], [0]

    def add(number):
        def turn(_messages, _tasks):
            turns.append(number)
            autojump_clock.jump(0.001)
            return True

        actor = SimpleNamespace(mailbox=Mailbox("run", 1), turn=turn, close=int, cancel_steps=int)
        actor.tell = lambda _: actor.on_mail()
        scheduler.add(actor, print)

    nursery.start_soon(scheduler.run)
    for number in range(500):
        add(number)
    while len(turns) < 500:
        await trio.sleep(0.001)
        assert len(turns) - seen[-1] <= PASS_SECONDS / 0.001 + 1
        seen.append(len(turns))
    assert turns == list(range(500))


@fa.workflow
async def child() -> None:
    pass


@fa.workflow
async def parent(count: int) -> None:
    await fa.gather(*(fa.start_child(child) for _ in range(count)))


MANY_CHILDREN = ACTIVATION_CHILDREN_MAX + 10


@recording(fa.App([parent, child]), level=CHILDREN_IN_PORTIONS - 1)
async def parent_before_portions(c):
    await c.client(1).start(parent, MANY_CHILDREN, id="old", delay=60)


@pytest.mark.long
@pytest.mark.parametrize("is_old", [True, False])
async def test_an_activation_starts_a_limited_number_of_children(tmp_path, autojump_clock, is_old):
    """Older runs start them all at once, as their histories say."""
    sizes = []
    async with parent_before_portions.upgraded(tmp_path) as c:
        machine = c.node(1).group.machine
        apply = machine.apply

        def noted(*arguments):
            applied = apply(*arguments)
            sizes.extend(len(x.advance.commands) for x in applied.notices if type(x) is Advanced)
            return applied

        machine.apply = noted
        if is_old:
            await c.client(1).get_handle("old").result()
        else:
            await c.client(1).execute(parent, MANY_CHILDREN)
    assert MANY_CHILDREN in sizes if is_old else max(sizes) <= ACTIVATION_CHILDREN_MAX
