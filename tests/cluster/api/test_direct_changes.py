"""Changes of variables whose first attempt has no task, and the entries that they share."""

import pytest
import trio

import flowactor as fa
from flowactor.errors import CallerError
from flowactor.limits import DEFERRED_SECONDS_MAX, LINGER_SECONDS_EACH
from tests.cluster.api.direct_changes import direct
from tests.cluster.harness import cluster

APP = fa.App([])


async def test_outcomes(tmp_path, autojump_clock, nursery):
    """Success, a refusal by the machine, and one at the border each end their sequence."""
    async with cluster(tmp_path, APP) as c:
        variable, session = await direct(c, 1, nursery)
        assert await variable.set(1) == 2
        assert not await variable.compare_and_set(1, 5)
        variable.name = "v" * 10_000
        with pytest.raises(fa.InvalidInput, match="name has 10000 bytes"):
            await variable.set(1)
        assert session.acknowledged == 5


@pytest.mark.long
async def test_a_late_change_is_applied_once(tmp_path, autojump_clock, nursery):
    """The first attempt is committed, but its node hears nothing until it has tried again."""
    async with cluster(tmp_path, APP) as c:
        deaf = next(number for number in c.running if number != c.leader())
        variable, _ = await direct(c, deaf, nursery)
        c.silence(set(c.running) - {deaf}, [deaf])
        async with trio.open_nursery() as writing:
            writing.start_soon(variable.set, 1)
            await trio.sleep(variable._sender._attempt_ms / 1000 + 0.5)
            assert c.node(c.leader()).group.machine.variable("v").version == 2
            c.heal()
        assert (await variable.read()).version == 2


@pytest.mark.long
async def test_without_a_majority(tmp_path, autojump_clock, nursery):
    """The outcome is unknown. Neither that nor a cancellation leaves anything pending."""
    async with cluster(tmp_path, APP) as c:
        variable, session = await direct(c, 1, nursery)
        c.isolate(1)
        with trio.move_on_after(0.1):
            await variable.set(1)
        with pytest.raises(fa.DeadlineExceeded) as raised:
            await variable.set(1)
        assert raised.value.outcome_unknown
        assert (session.acknowledged, len(c.node(1).group._proposals)) == (4, 0)
        c.heal()


@pytest.mark.long
@pytest.mark.parametrize("is_old", [False, True])
async def test_a_session_that_the_group_lacks(tmp_path, autojump_clock, nursery, is_old):
    """It is opened there, or replaced if it is too old for that."""
    async with cluster(tmp_path, APP) as c:
        variable, session = await direct(c, 1, nursery)
        session.id = "unknown"
        if is_old:
            session.opened_ns = 1
        assert await variable.set(1) == 2
        assert (variable._sender._session is not session) == is_old


@pytest.mark.long
async def test_the_end_of_the_portal_ends_the_call(tmp_path, autojump_clock):
    """Nobody is left waiting, and the error says that the write may still be applied."""

    async def refused():
        with pytest.raises(CallerError, match="closed") as raised:
            await variable.set(1)
        assert raised.value.outcome_unknown

    async with cluster(tmp_path, APP) as c:
        async with trio.open_nursery() as writing, trio.open_nursery() as portal:
            variable, _ = await direct(c, 1, portal)
            c.isolate(1)
            writing.start_soon(refused)
            await trio.sleep(0.1)
            portal.cancel_scope.cancel()
        c.heal()


@pytest.mark.long
async def test_operations_share_the_next_entry(tmp_path, autojump_clock, nursery):
    """They wait for the entry under way, but not for long, and survive a change of leader."""
    async with cluster(tmp_path, APP) as c:
        leader = c.leader()
        variable, _ = await direct(c, leader, nursery)
        group = c.node(leader).group
        before = group.progress().last_index
        c.isolate(leader)
        async with trio.open_nursery() as writing:
            for number in range(5):
                writing.start_soon(variable.set, number)
                await trio.sleep(DEFERRED_SECONDS_MAX / 10)
            assert group.progress().last_index == before + 1
            await trio.sleep(DEFERRED_SECONDS_MAX)
            assert group.progress().last_index == before + 2
            await c.until(lambda: not group.is_leader, "it has stepped down")
            c.heal()
        assert (await variable.read()).version == 6


@pytest.mark.long
@pytest.mark.parametrize(
    ("is_forwarded", "first", "successors", "entries"),
    [(True, 12, 8, 1), (True, 12, 2, 1), (True, 7, 2, 2), (False, 12, 2, 2)],
)
async def test_a_leader_lingers_after_a_large_entry(
    tmp_path, autojump_clock, nursery, is_forwarded, first, successors, entries
):
    """Until most of its operations have a successor, or for a moment. Not after a small entry, nor
    after one of its own node alone.
    """
    async with cluster(tmp_path, APP) as c:
        leader = c.leader()
        variable, _ = await direct(c, leader % 3 + 1 if is_forwarded else leader, nursery)
        group = c.node(leader).group
        await trio.sleep(0.05)
        async with trio.open_nursery() as writing:
            for number in range(first):
                writing.start_soon(variable.set, number)
        before, begun = group.progress().last_index, trio.current_time()
        async with trio.open_nursery() as writing:
            for number in range(successors):
                await trio.sleep(LINGER_SECONDS_EACH / 2)
                writing.start_soon(variable.set, number)
        assert group.progress().last_index == before + entries
        has_timed_out = (entries, successors) == (1, 2)
        seconds = LINGER_SECONDS_EACH * (first if has_timed_out else successors / 2)
        assert trio.current_time() - begun == pytest.approx(seconds, abs=1e-4)
