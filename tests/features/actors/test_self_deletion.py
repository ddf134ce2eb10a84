"""An actor deletes itself."""

from dataclasses import dataclass, field

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import cluster
from tests.released.recordings import recording


@fa.actor(idle=1)
@dataclass
class Session:
    user: str
    visits: fa.Log[str] = field(default_factory=fa.Log)

    @fa.update
    def visit(self, page: str) -> int:
        self.visits.append(page)
        fa.remind(self.expire, after=60)
        return len(self.visits)

    @fa.signal
    def expire(self) -> None:
        fa.delete_actor()

    @fa.update
    async def leave(self, how: str) -> int:
        if how == "by reference":
            assert await fa.get_actor(Session, self.user).delete()
        else:
            fa.delete_actor()
        await fa.sleep(1)
        if how == "raises":
            raise ValueError("not now")
        return self.visit("goodbye")

    @fa.query
    def meddle(self) -> None:
        fa.delete_actor()


@fa.workflow
class NoActor:
    async def run(self) -> None:
        fa.delete_actor()


APP = fa.App([Session, NoActor])


@pytest.mark.long
@pytest.mark.parametrize("how", ["by function", "by reference", "in a reminder"])
async def test_an_actor_deletes_itself(autojump_clock, tmp_path, how):
    """What the handler sets afterwards is deleted too, and its caller still gets the result."""
    async with cluster(tmp_path, APP, 1) as c:
        session = c.client(1).get_actor(Session, "ann")
        await session.update(Session.visit, "/")
        if how == "in a reminder":
            await trio.sleep(60)
        else:
            assert await session.update(Session.leave, how) == 2
        await trio.sleep(5)
        view = await session.describe()
        assert (view.reason, view.variables, view.timers) == ("deleted", (), ())
        assert view.expires_ns
        assert await c.client(1).select(type="Session").count() == 0
        assert await session.update(Session.visit, "/") == 1


async def test_nothing_is_deleted_unless_a_handler_succeeds(autojump_clock, tmp_path):
    """A handler that raises changes nothing. Queries and workflows get an error."""
    async with cluster(tmp_path, APP, 1) as c:
        session = c.client(1).get_actor(Session, "ann")
        await session.update(Session.visit, "/")
        with pytest.raises(fa.UpdateFailed, match="not now"):
            await session.update(Session.leave, "raises")
        with pytest.raises(fa.FlowactorError, match="only in the update and signal handlers"):
            await session.query(Session.meddle)
        with pytest.raises(fa.WorkflowFailed, match="only in the update and signal handlers"):
            await c.client(1).execute(NoActor.run)
        assert await session.update(Session.visit, "/") == 2


@recording(APP, level=5)
async def refused_self_deletion(c):
    session = c.client(1).get_actor(Session, "ann")
    await session.update(Session.visit, "/")
    with pytest.raises(fa.UpdateFailed, match="a message to itself"):
        await session.update(Session.leave, "by reference", id="old")


async def test_an_old_message_has_only_the_function(autojump_clock, tmp_path):
    """Its message to itself was refused, and it keeps that answer after the upgrade."""
    async with refused_self_deletion.upgraded(tmp_path) as c:
        session = c.client(1).get_actor(Session, "ann")
        with pytest.raises(fa.UpdateFailed, match="a message to itself"):
            await session.update(Session.leave, "by reference", id="old")
        await session.update(Session.leave, "by function")
        assert (await session.describe()).reason == "deleted"
