"""Starts that a client in the node's process sends together, as the relay of an outbox does."""

import attrs
import pytest
import trio

import flowactor as fa
from flowactor.cluster.api import admission
from flowactor.cluster.api.router import Router
from flowactor.extending import start_all
from flowactor.identity import slot_of
from flowactor.limits import LARGE_BYTES_MIN
from flowactor.machine.requests import StartRun
from flowactor.placement.operations import ChangeSettings
from tests.cluster.harness import cluster
from tests.cluster.many_groups import add_groups
from tests.features.sealing.vaults import K1


@attrs.frozen
class Letter:
    text: str


@fa.workflow
async def post(letter: Letter) -> str:
    await fa.sleep(1)
    return letter.text


MAILS = fa.Queue("mails", concurrency=1)
APP = fa.App([post], queues=[MAILS])


@pytest.fixture
def alone(monkeypatch):
    """The workflow ids of the starts that have taken the ordinary way."""
    request, ids = Router.request, []

    def noting(router, sent):
        if isinstance(sent.body, StartRun):
            ids.append(sent.body.workflow_id)
        return request(router, sent)

    monkeypatch.setattr(Router, "request", noting)
    return ids


def letters(names, **options):
    return [(fa.call(post, Letter(name), **options), name) for name in names]


async def with_session(c, number):
    await c.client(number).variable("v", int).set(0)
    return c.client(number)


async def test_usual_starts_stay_together_and_in_order(tmp_path, autojump_clock, alone):
    """Only the others are sent alone, and get their usual errors."""
    async with cluster(tmp_path, APP, size=1) as c:
        client = await with_session(c, 1)
        await client.start(post, Letter("first"), id="taken")
        alone.clear()
        names = [f"letter-{number}" for number in range(40)]
        others = [
            (fa.call(post, Letter("second")), "taken"),
            (fa.call("missing"), "missing"),
            (fa.call("post", 7), "misfit"),
            (fa.call(post, Letter("x" * LARGE_BYTES_MIN)), "large"),
        ]
        answers = await start_all(client, others + letters(names, queue=MAILS))
        kinds = [fa.AlreadyExists, fa.UnknownWorkflowType, fa.InvalidInput, *[str] * 41]
        assert list(map(type, answers)) == kinds
        assert sorted(alone) == ["large", "misfit", "missing", "taken"]
        session = client._sender._session
        assert session.acknowledged == session._next
        assert await client.get_handle(names[2]).result() == names[2]
        statuses = [(await client.get_handle(name).describe()).status for name in names[:5]]
        assert [each.is_open for each in statuses] == [False] * 3 + [True] * 2


async def test_a_batch_needs_admission(tmp_path, autojump_clock, alone, monkeypatch):
    """If it does not fit, each of its starts waits for its own turn."""
    monkeypatch.setattr(admission, "CHANGES_ACTIVE_MAX", 2)
    async with cluster(tmp_path, APP, size=1) as c:
        answers = await start_all(await with_session(c, 1), letters("abc"))
        assert (list(map(type, answers)), sorted(alone)) == ([str] * 3, [*"abc"])


@pytest.mark.long
async def test_a_batch_is_encrypted(tmp_path, autojump_clock, alone):
    """No file of the node has an argument."""
    async with cluster(tmp_path, APP, size=1, ring=K1) as c:
        client = await with_session(c, 1)
        await start_all(client, [(fa.call(post, Letter("a secret text")), "a")])
        assert (await client.get_handle("a").result(), alone) == ("a secret text", [])
        stored = b"".join(x.read_bytes() for x in tmp_path.rglob("*") if x.is_file())
        assert b"post" in stored
        assert b"a secret text" not in stored


@pytest.mark.long
async def test_a_batch_reaches_all_groups(tmp_path, autojump_clock, alone):
    """Starts are sent alone to a group without a replica here, or without the session."""
    async with cluster(tmp_path, APP) as c:
        await c.client(1).manage(ChangeSettings((("automatic", 0), ("group_size_min", 1))))
        await add_groups(c, (1, 2, 3), (2,))
        client = await with_session(c, 1)
        for batch in "ab":
            alone.clear()
            names = [f"{batch}-{number}" for number in range(12)]
            assert all(isinstance(x, str) for x in await start_all(client, letters(names)))
            assert [await client.get_handle(name).result() for name in names] == names
        slots = c.node(1).controller.topology.slots
        assert set(alone) == {name for name in names if slots[slot_of(name)] == 3} != set()


@pytest.mark.long
async def test_a_late_batch_is_applied_once(tmp_path, autojump_clock):
    """It is committed, but its node hears nothing until it has tried again."""
    async with cluster(tmp_path, APP) as c:
        deaf = next(number for number in c.running if number != c.leader())
        client = await with_session(c, deaf)
        c.silence(set(c.running) - {deaf}, [deaf])

        async def heal_later():
            await trio.sleep(client._sender._attempt_ms / 1000 + 0.5)
            assert c.node(c.leader()).group.machine.find("a", "")
            c.heal()

        async with trio.open_nursery() as tasks:
            tasks.start_soon(heal_later)
            answers = await start_all(client, letters("ab"))
        assert answers == [(await client.get_handle(name).describe()).run_id for name in "ab"]


@pytest.mark.long
async def test_without_a_majority(tmp_path, autojump_clock):
    """The outcomes are unknown. Neither that nor a cancellation leaves anything pending."""
    async with cluster(tmp_path, APP) as c:
        client = await with_session(c, 1)
        c.isolate(1)
        with trio.move_on_after(0.05):
            await start_all(client, letters("ab"))
        assert [error.outcome_unknown for error in await start_all(client, letters("cd"))] == [
            True,
            True,
        ]
        session = client._sender._session
        assert (session.acknowledged, len(c.node(1).group._proposals)) == (session._next, 0)
        c.heal()
