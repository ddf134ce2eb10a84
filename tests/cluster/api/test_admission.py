"""A burst of changes waits or is refused with ``Overloaded``, and connections stay open."""

from collections import Counter

import pytest
import trio

import flowactor as fa
from flowactor.client.connection import request_sender
from flowactor.cluster.api import admission
from flowactor.cluster.group.actor import GroupActor
from flowactor.limits import LARGE_BYTES_MIN
from flowactor.observability.events import NodeOverloaded
from tests.cluster.harness import cluster

LARGE = bytes(LARGE_BYTES_MIN)


@fa.workflow
class Admitted:
    @fa.update
    async def slowly(self) -> None:
        await fa.sleep(5)

    async def run(self, data: bytes) -> None:
        await fa.sleep(3600)


APP = fa.App([Admitted])


@pytest.fixture
def slow_commits(monkeypatch):
    """Make each change take a second, with room for two. Returns how many were active at once."""
    submit, active = GroupActor.submit, Counter()

    async def slowly(group, operation, seconds):
        active["now"] += 1
        active["most"] = max(active["most"], active["now"])
        try:
            await trio.sleep(1)
            return await submit(group, operation, seconds)
        finally:
            active["now"] -= 1

    monkeypatch.setattr(GroupActor, "submit", slowly)
    monkeypatch.setattr(admission, "CHANGES_ACTIVE_MAX", 2)
    monkeypatch.setattr(admission, "LARGE_IN_FLIGHT_BYTES_MAX", 5 * LARGE_BYTES_MIN // 2)
    return active


async def burst(client, count, data=b""):
    """Start runs all at once. Returns the error of each workflow id, or None."""
    errors = {}

    async def start(workflow_id):
        try:
            await client.start(Admitted.run, data, id=workflow_id)
            errors[workflow_id] = None
        except fa.FlowactorError as error:
            errors[workflow_id] = error

    async with trio.open_nursery() as nursery:
        for number in range(count):
            nursery.start_soon(start, f"w{number}")
    return errors


@pytest.mark.parametrize("data", [b"", LARGE], ids=["small", "large"])
async def test_refused_changes_are_retried(
    tmp_path, autojump_clock, slow_commits, monkeypatch, data
):
    """A burst that fits into the deadline succeeds, although the node's queue overflows."""
    monkeypatch.setattr(admission, "CHANGES_WAITING_MAX", 6 if data else 3)
    monkeypatch.setattr(admission, "CHANGES_WAITING_BYTES_MAX", 4 * LARGE_BYTES_MIN)
    async with cluster(tmp_path, APP, 1) as c:
        assert set((await burst(c.client(1), 12, data)).values()) == {None}
        assert slow_commits["most"] == 2
        assert c.client(1)._sender._channel.admission.refused["bytes" if data else "count"]


@pytest.mark.long
@pytest.mark.parametrize("sent_max", [4, 512], ids=["in the client", "in the node"])
async def test_overload_is_reported(tmp_path, autojump_clock, slow_commits, monkeypatch, sent_max):
    """What does not fit into the deadline fails with ``Overloaded``, and has had no effect."""
    monkeypatch.setattr(request_sender, "CLIENT_CHANGES_MAX", sent_max)
    async with cluster(tmp_path, APP, 1) as c:
        errors = await burst(c.client(1), 70)
        failed = {key: error for key, error in errors.items() if error}
        assert 10 < len(failed) < 30
        assert {(type(e), e.outcome_unknown) for e in failed.values()} == {(fa.Overloaded, False)}
        started = {run.workflow_id for run in c.node(1).group.machine.runs.values()}
        assert started == errors.keys() - failed.keys()
        assert len(c.seen(NodeOverloaded)) in ((0,) if sent_max == 4 else (2, 3))


async def test_reads_and_small_changes_pass_a_burst(tmp_path, autojump_clock, slow_commits):
    """They do not wait behind large changes."""
    async with cluster(tmp_path, APP, 1) as c, trio.open_nursery() as nursery:
        nursery.start_soon(burst, c.client(1), 20, LARGE)
        await trio.sleep(2)
        with trio.fail_after(1.5):
            await c.client(1).cluster.view()
            await c.client(1).start(Admitted.run, b"")


async def test_waiting_for_a_handler_takes_no_place(tmp_path, autojump_clock, monkeypatch):
    """Updates that are committed and wait for their answers do not hold up other changes."""
    monkeypatch.setattr(admission, "CHANGES_ACTIVE_MAX", 1)
    async with cluster(tmp_path, APP, 1) as c:
        handle = await c.client(1).start(Admitted.run, b"")
        with trio.fail_after(6):
            async with trio.open_nursery() as nursery:
                for _ in range(8):
                    nursery.start_soon(handle.update, Admitted.slowly)


@pytest.mark.long
async def test_a_lost_majority_is_not_called_overload(tmp_path, autojump_clock, monkeypatch):
    """Changes that wait in the client or in the node fail with the real reason."""
    monkeypatch.setattr(admission, "CHANGES_ACTIVE_MAX", 1)
    monkeypatch.setattr(request_sender, "CLIENT_CHANGES_MAX", 3)
    async with cluster(tmp_path, APP) as c:
        await c.client(1).start(Admitted.run, b"")
        c.isolate(1)
        errors = await burst(c.client(1), 6)
        assert {type(error) for error in errors.values()} <= {fa.Unavailable, fa.DeadlineExceeded}
        assert not c.seen(NodeOverloaded)
        c.heal()
