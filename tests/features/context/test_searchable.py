"""The context keys that an app names become search attributes."""

import pytest
import trio

import flowactor as fa
from flowactor.testing import assert_replays
from tests.features.sealing.vaults import K1


@fa.workflow
async def tree(depth: int) -> None:
    await fa.compute("pause", int)
    if depth:
        await fa.execute_child(tree, depth - 1)


@fa.workflow
class Desk:
    async def run(self) -> None:
        with fa.context(tenant="guest"):
            await fa.execute_child(tree, 0, id="guest")
        await fa.sleep_forever()

    @fa.signal
    def knock(self) -> None:
        pass


@fa.actor
class Contact:
    visits: int = 0

    @fa.update
    async def visit(self) -> None:
        await fa.sleep(0.1)
        self.visits += 1


WORKFLOWS, HELD = [tree, Desk, Contact], fa.Queue("held")
APP = fa.App(WORKFLOWS, queues=[HELD], searchable=["tenant", "region"])


async def found(client, search):
    return sorted([run.workflow_id async for run in client.search(search)])


@pytest.mark.parametrize("ring", [None, pytest.param(K1, marks=pytest.mark.long)])
async def test_every_kind_of_start_is_found(nodes, autojump_clock, ring):
    """Only the named keys are copied, and an explicit attribute takes precedence."""
    async with nodes(1, app=APP, ring=ring) as c:
        client = c.client(1)
        with fa.context(tenant="acme", email="ann@example.com"):
            await client.execute(tree, 2, id="root")
            await client.execute(tree, 0, id="queued", queue=HELD)
            await client.execute(tree, 0, id="explicit", attributes={"tenant": "other"})
            await (await client.debounce(tree, 0, id="typed", quiet=0.1)).result()
            await client.get_handle("desk").signal(Desk.knock, start=fa.call(Desk.run))
            await client.get_actor(Contact, "ann").update(Contact.visit)
            await client.schedules.put(fa.Schedule("yearly", fa.call(tree, 0), cron="@yearly"))
        await (await client.schedules.trigger("yearly")).result()
        await (await client.get_handle("queued").fork(id="fork", before="pause")).result()
        names = await found(client, "tenant=acme")
        assert {"root", "queued", "desk", "Contact/ann", "fork"} < set(names)
        assert len(names) == 9
        assert await found(client, "tenant=other") == ["explicit"]
        assert await found(client, "tenant=guest") == ["guest"]
        assert not await found(client, "email=ann@example.com")


@pytest.mark.long
async def test_keys_can_change_while_runs_are_open(nodes, autojump_clock):
    """No replay notices. A fork of an older run, and an older actor, get the attribute."""
    plain = fa.App(WORKFLOWS, queues=[HELD])
    async with nodes(1, app=plain) as c:
        with fa.context(tenant="acme"):
            await c.client(1).execute(tree, 0, id="old")
            await c.client(1).get_actor(Contact, "ann").update(Contact.visit)
            await c.stop()
            await c.start(app=APP)
            await c.settle()
            assert not await found(c.client(1), "tenant=acme")
            await c.client(1).get_actor(Contact, "ann").update(Contact.visit)
        await c.client(1).get_handle("old").fork(id="fork", before="pause")
        desk = await c.client(1).start(Desk.run)
        await trio.sleep(1)
        assert await found(c.client(1), "tenant=acme") == ["Contact/ann", "fork"]
        assert_replays(plain, await desk.export())


@pytest.mark.long
async def test_an_actor_keeps_its_first_value_until_it_is_deleted(nodes, autojump_clock):
    """It is found while it is idle, and a later message can add another key."""
    async with nodes(1, app=APP) as c:
        client = c.client(1)
        ann = client.get_actor(Contact, "ann")
        for values in ({"tenant": "acme"}, {"tenant": "other", "region": "eu"}):
            with fa.context(values):
                await ann.update(Contact.visit)
        await trio.sleep(70)
        assert await found(client, "tenant=acme region=eu") == ["Contact/ann"]
        with fa.context(tenant="acme"):
            await ann.delete()
        with fa.context(tenant="other"):
            await ann.update(Contact.visit)
        assert not await found(client, "tenant=acme") + await found(client, "region=eu")
        assert await found(client, "tenant=other") == ["Contact/ann"]


@pytest.mark.long
async def test_a_long_value_is_left_out_with_a_warning(nodes, autojump_clock, caplog):
    """The run and its child start all the same, and get the other keys."""
    async with nodes(1, app=APP) as c:
        with fa.context(tenant="x" * 300, region="eu"):
            await c.client(1).execute(tree, 1)
        runs = [run.attributes async for run in c.client(1).search("region=eu")]
        assert runs == [{"region": "eu"}] * 2
        assert "'tenant' in the context is too long" in caplog.text


@pytest.mark.parametrize("keys", ["tenant", None, [1], ["two words"], ["queue"]])
def test_invalid_keys_are_refused(keys):
    """They are checked when the app is created."""
    with pytest.raises(fa.ConfigurationError, match=r"App: (searchable|'two words')"):
        fa.App([], searchable=keys)
