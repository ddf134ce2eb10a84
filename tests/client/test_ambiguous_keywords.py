"""A keyword that names both an option and a parameter is never dropped silently."""

# ruff: noqa: A002

import re
from datetime import timedelta
from functools import partial

import pytest
import trio

import flowactor as fa
from flowactor.workflow import definition_of
from flowactor.workflow.engine.interpreter import RefusedCall
from flowactor.workflow.starting import keywords
from tests.cluster.harness import cluster
from tests.features.sealing.key_rings import parked
from tests.workflow.driver import Driver

BOTH = "is both a parameter of .* and an option"


@fa.workflow
async def remind_all(id: str | None = "all", timeout: int | None = 30, data: str = "") -> str:
    return f"{id} {timeout}{data}"


@fa.workflow
async def numbered(id: int = 1) -> int:
    return id


@fa.workflow
async def report(
    delay: timedelta = timedelta(0), attributes: dict[str, str] | None = None
) -> None: ...


@fa.actor
class Mailer:
    @fa.signal
    def mute(self, id: str = "all") -> None: ...

    @fa.update
    def resend(self, id: str = "all", timeout: float = 5) -> str:
        return id

    @fa.signal
    def expire(self, key: str = "all") -> None:
        fa.remind(self.expire, after=1, key="ann")


async def test_the_calls_of_a_client(tmp_path, autojump_clock):
    """Each kind of start and message is refused, unless the keyword is unambiguous."""
    async with cluster(tmp_path, fa.App([remind_all, numbered, Mailer]), 1) as c:
        client = c.client(1)
        mailer = client.get_actor(Mailer, "a")
        calls = [
            partial(client.start, remind_all, id="acme"),
            partial(client.start, remind_all, id=None),
            partial(client.start, "remind_all", id="acme"),
            partial(client.start, remind_all, "acme", timeout=2.5),
            partial(client.execute, remind_all, "acme", timeout=None),
            partial(client.debounce, remind_all, id="acme", quiet=1),
            partial(mailer.signal, Mailer.mute, id="ann"),
            partial(mailer.update, Mailer.resend, id="ann"),
            partial(mailer.update, Mailer.resend, "ann", timeout=9),
        ]
        for call in calls:
            with pytest.raises(TypeError, match=BOTH):
                await call()
        assert await client.select().count() == 0
        assert await client.execute(remind_all, "acme", id="first") == "acme 30"
        assert await client.execute(remind_all, "acme", timeout=30) == "acme 30"
        assert await client.execute(fa.call(remind_all, id="acme"), id="second") == "acme 30"
        assert await client.execute(numbered, id="third") == 1
        assert await mailer.update(Mailer.resend, "ann", id="fourth") == "ann"
        await mailer.signal(Mailer.expire)
        assert "'key' is both a parameter" in await parked(client.get_handle("Mailer/a"))


async def test_a_node_checks_a_workflow_that_the_client_has_not_imported(
    tmp_path, autojump_clock, monkeypatch
):
    """The client has only the name, so it tells the node which options it was given."""
    monkeypatch.setattr(keywords, "imported_definitions", lambda _name: [])
    async with cluster(tmp_path, fa.App([remind_all, numbered, report]), 1) as c:
        client = c.client(1)
        later = fa.call("remind_all", "acme", timeout=5)
        calls = [
            partial(client.start, "remind_all", id="acme"),
            partial(client.start, "remind_all", id="ü" * 400, version=1),
            partial(client.execute, "remind_all", "acme", timeout=None),
            partial(client.start, "report", delay=timedelta(days=1)),
            partial(client.start, "report", attributes={"color": "red"}),
            partial(client.debounce, "remind_all", id="acme", quiet=1),
            partial(client.debounce, "remind_all", "acme", id="a", quiet=1, timeout=5),
            partial(client.start, later),
            partial(client.start, fa.Call.from_bytes(later.to_shared_bytes())),
            partial(client.schedules.put, fa.Schedule("s", later, every=60)),
        ]
        for call in calls:
            with pytest.raises(fa.InvalidInput, match=BOTH):
                await call()
        assert await client.select().count() == 0
        assert await client.execute("remind_all", "acme", id="first") == "acme 30"
        assert await client.execute("remind_all", "acme", timeout=30) == "acme 30"
        assert await client.execute(fa.call("remind_all"), id="second") == "all 30"
        assert await client.execute("numbered", id="third") == 1
        from_json = await client.call_json("remind_all", '["acme", 9]', timeout=5)
        assert await client.execute(from_json) == "acme 9"


@pytest.mark.parametrize("text", ["[", "[1]", "[-1, {}]", '[0, {"id": [[]]}]', "[" * 1000])
def test_a_malformed_list_of_options_is_refused(text):
    """A node does not trust its clients."""
    with pytest.raises(fa.InvalidInput, match="options of the start are malformed"):
        keywords.check_described_options(definition_of(remind_all), text)


def test_calls_and_scripts(tmp_path):
    """``fa.run`` has further options, such as ``data``."""
    with pytest.raises(TypeError, match=BOTH):
        fa.call(remind_all, "acme", timeout=5)
    with pytest.raises(TypeError, match=BOTH):
        fa.run(remind_all, "acme", data=str(tmp_path))
    with pytest.raises(TypeError, match=BOTH):
        fa.run(remind_all, id="acme", version=1)


CALLS = {
    "child": lambda: fa.start_child(remind_all, id="acme"),
    "child with an argument": lambda: fa.execute_child(remind_all, "acme", timeout=5),
    "child by name": lambda: fa.start_child("remind_all", id="acme"),
    "signal": lambda: fa.get_actor(Mailer, "a").signal(Mailer.mute, id="ann"),
    "update": lambda: fa.get_actor(Mailer, "a").update(Mailer.resend, id="ann"),
}


@fa.workflow
async def caller(name: str) -> None:
    await CALLS[name]()


@pytest.mark.parametrize("name", CALLS)
def test_workflow_code_is_parked(name):
    """A run of level 9 still makes its call, so that its history replays."""
    with pytest.raises(RefusedCall, match=BOTH):
        Driver(caller, name)
    assert Driver(caller, name, level=9).history[0].commands[0].target


def test_runs_of_level_12_keep_their_rule():
    """Only a start without any argument gets an error."""
    with pytest.raises(TypeError, match=BOTH):
        Driver(caller, "child", level=12).result()
    assert Driver(caller, "child with an argument", level=12).status == "running"


@fa.workflow
class Inbox:
    async def run(self) -> None:
        await fa.sleep(3600)

    @fa.signal
    def mute(self, id: str = "all") -> None: ...

    @fa.update
    def resend(self, id: str = "all", timeout: float = 5) -> str:
        return id


async def test_a_node_checks_a_message_by_name(tmp_path, autojump_clock):
    """That holds for actors, for runs, and for a message that starts its run."""
    async with cluster(tmp_path, fa.App([Inbox, Mailer]), 1) as c:
        client = c.client(1)
        for receiver, options in (
            (client.get_actor(Mailer, "a"), {}),
            (await client.start(Inbox.run), {}),
            (client.get_handle("new"), {"start": fa.call(Inbox.run)}),
        ):
            for call in (
                partial(receiver.signal, "mute", id="ann"),
                partial(receiver.update, "resend", id="ann"),
                partial(receiver.update, "resend", "ann", timeout=9),
            ):
                with pytest.raises(fa.InvalidInput, match=BOTH):
                    await call(**options)
            await receiver.signal("mute", "ann", id="first", **options)
            assert await receiver.update("resend", "ann", id="second", **options) == "ann"


@fa.workflow
async def by_name(kind: str, arguments: list[str | None]) -> object:
    if kind == "child":
        return await fa.execute_child("remind_all", *arguments, id="acme")
    if kind == "call":
        return await fa.execute_child(fa.call("remind_all", *arguments, timeout=9), id="acme")
    mailer = fa.get_actor(Mailer, "a")
    if kind == "signal":
        return await mailer.signal("mute", *arguments, id="ann")
    return await mailer.update("resend", *arguments, id="ann")


@pytest.mark.parametrize(
    ("kind", "arguments", "result"),
    [
        ("child", ["bob"], "bob 30"),
        ("call", ["bob", None], "bob None"),
        ("signal", ["bob"], None),
        ("update", ["bob"], "bob"),
    ],
)
@pytest.mark.parametrize("is_ambiguous", [True, False])
async def test_the_calls_of_a_run_by_name(
    tmp_path, autojump_clock, monkeypatch, kind, arguments, result, is_ambiguous
):
    """A message parks its sender. A child whose workflow the parent has not imported is parked."""
    monkeypatch.setattr(keywords, "imported_definitions", lambda _: [])
    async with cluster(tmp_path, fa.App([by_name, remind_all, Mailer]), 1) as c:
        run = await c.client(1).start(by_name, kind, [] if is_ambiguous else arguments)
        if not is_ambiguous:
            assert await run.result() == result
            return
        await trio.sleep(5)
        view = await (
            c.client(1).get_handle("acme") if kind in ("child", "call") else run
        ).describe()
        assert view.status is fa.RunStatus.PARKED
        assert re.search(BOTH, view.reason)
