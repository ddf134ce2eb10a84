"""Late requests, roles, old nodes, parked runs, moving slots, and wrong declarations."""

from types import SimpleNamespace

import pytest
import trio

import flowactor as fa
from flowactor.cluster.api.access import Access
from flowactor.identity import slot_of
from flowactor.machine.requests import UpdateRun
from flowactor.observability import ignore
from flowactor.security import Account as User
from flowactor.security import Role
from tests.cluster.harness import cluster
from tests.cluster.moving import topology, two_groups
from tests.features.calls.reading_streams import COUNTED, read
from tests.features.calls.together import after, together
from tests.features.calls.workflows import Account, Count, Decision, Purchase, app, flood
from tests.released.recordings import recording


def server_of(c):
    return c.node(1)._assembly.router.request


@pytest.mark.long
async def test_a_refused_update_cannot_take_effect_later(tmp_path, autojump_clock):
    """The first attempt is delayed until the validator would accept it. The second is refused."""
    async with cluster(tmp_path, app, 1) as c:
        delayed = []

        async def request(request):
            if isinstance(request.body, UpdateRun) and not delayed:
                delayed.append(request)
                raise fa.DeadlineExceeded("on its way")
            return await server_of(c)(request)

        run = await c.client(1).start(Account.run)
        unlucky = fa.Client(SimpleNamespace(request=request)).get_handle(run.id)
        with pytest.raises(fa.UpdateFailed, match="refused") as raised:
            await unlucky.update(Account.withdraw, 5)
        assert not raised.value.outcome_unknown
        assert not [event for event in await run.history() if "update" in event.kind]
        await run.update(Account.deposit, 10)
        await server_of(c)(delayed[0])
        assert await run.update(Account.deposit, 0) == 10


async def test_a_repeated_request_finds_the_run_that_answered(tmp_path, autojump_clock):
    """The answer is lost, and the id gets a new run, whose validator would refuse the update."""
    async with cluster(tmp_path, app, 1) as c:
        lost = []

        async def request(request):
            answer = await server_of(c)(request)
            if isinstance(request.body, UpdateRun) and not lost:
                lost.append(await c.client(1).start(Account.run, id="a", if_running="replace"))
                raise fa.DeadlineExceeded("lost")
            return answer

        await c.client(1).start(Account.run, 7, id="a")
        unlucky = fa.Client(SimpleNamespace(request=request)).get_handle("a")
        assert await unlucky.update(Account.withdraw, 5) == 2
        assert await unlucky.update(Account.deposit, 0) == 0


@pytest.mark.long
async def test_roles(tmp_path, autojump_clock):
    """A token is not enough."""
    async with cluster(tmp_path, app, 1) as c:
        reader, stranger, buyer = (
            fa.Client(Access(User("u", *rights), server_of(c), ignore))
            for rights in ([Role.READER], [Role.OPERATOR, ["flood"]], [Role.OPERATOR, ["Purchase"]])
        )
        await c.client(1).start(Account.run, id="a")
        await c.client(1).start(flood.run, 1, 1, id="f")
        token = await (await buyer.start(Purchase.run, id="p")).query(Purchase.token)
        errors = await together(
            *(each.get_handle("a").update(Account.deposit) for each in (reader, stranger)),
            *(each.resolve(token, Decision(True)) for each in (reader, stranger)),
            buyer.get_handle("b").update(Account.deposit, start=fa.call(Account.run)),
            read(buyer.get_handle("f")),
        )
        assert {type(error) for error in errors} == {fa.Forbidden}
        assert await read(reader.get_handle("f")) == ["0"]
        assert await buyer.resolve(token, Decision(True))


@recording(app, level=3)
async def calls_before_their_level(c):
    await c.client(1).start(Account.run, id="a")
    purchase = await c.client(1).start(Purchase.run, id="p")
    await trio.sleep(1)
    assert (await purchase.describe()).status is fa.RunStatus.PARKED


@pytest.mark.long
async def test_runs_from_before_updates_and_promises_can_use_them(tmp_path, autojump_clock):
    """One of them was parked at its promise, and continues after the upgrade."""
    async with calls_before_their_level.upgraded(tmp_path) as c:
        assert await c.client(1).get_handle("a").update(Account.deposit) == 1
        purchase = c.client(1).get_handle("p")
        await c.client(1).resolve(await purchase.query(Purchase.token), Decision(True, "Ada"))
        assert await purchase.result() == "approved by Ada"


@pytest.mark.long
async def test_a_parked_run_keeps_the_answer_of_its_promise(tmp_path, autojump_clock):
    """No node has its code when the answer comes."""
    async with cluster(tmp_path, app, 1) as c:
        token = await (await c.client(1).start(Purchase.run, id="p")).query(Purchase.token)
        await c.stop(1)
        await c.start(1, app=fa.App([Account]))
        assert await c.client(1).resolve(token, Decision(True, "Ada"))
        await c.stop(1)
        await c.start(1, app=app)
        assert await c.client(1).get_handle("p").result() == "approved by Ada"


@pytest.mark.long
async def test_callers_and_readers_follow_their_runs(tmp_path, autojump_clock):
    """Half of the slots move while they wait. Long streams take several pages."""
    async with cluster(tmp_path, app) as c:
        client, ids = c.client(2), range(6)
        floods = [await client.start(flood.run, 1500, 1, id=f"f{n}") for n in ids]
        accounts = [await client.start(Account.run, id=f"a{n}") for n in ids]
        purchases = [await client.start(Purchase.run, id=f"p{n}") for n in ids]
        tokens = [await run.query(Purchase.token) for run in purchases]
        counts = [await client.start(Count.run, id=f"c{n}") for n in ids]
        outcomes = await together(
            *(run.update(Account.cheque, 8, 10) for run in accounts),
            *map(read, counts),
            after(0.2, two_groups(c)),
        )
        assert outcomes == [*[8] * 6, *[COUNTED] * 6, None]
        assert [await client.resolve(token, Decision(True)) for token in tokens] == [True] * 6
        assert [len(await read(run)) for run in floods] == [1500] * 6
        for runs in (accounts, counts):
            assert {topology(c).group_of(slot_of(run.id)) for run in runs} == {1, 2}


def test_wrong_declarations_say_what_to_change():
    """At import, and not at the first call."""

    @fa.update
    def add(self, item): ...

    async def waits(self, item): ...

    for declare, text in (
        (lambda: add.validator(waits), "must be a plain method"),
        (lambda: add.validator(lambda self: None), r"same arguments: \(self, item\)"),
        (lambda: add.validator(add), "give it another name"),
        (lambda: [add.validator(lambda self, item: None) for _ in "ab"], "already has a validator"),
        (lambda: fa.update(unfinished="drop"), "'cancel' or 'wait'"),
        (lambda: fa.update("add"), "decorates a method"),
    ):
        with pytest.raises(fa.ConfigurationError, match=text):
            declare()
