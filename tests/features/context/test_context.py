"""A context follows calls through runs, handlers, children, actors and steps."""

import enum
from contextlib import suppress
from dataclasses import dataclass

import cbor2
import pytest
import trio

import flowactor as fa
from flowactor.codec.changes.envelope import without_description, without_descriptions
from flowactor.codec.payloads import context_envelope as envelope
from flowactor.codec.payloads.forms import first_form
from flowactor.levels import CONTEXTS
from flowactor.limits import PAYLOAD_BYTES_MAX
from flowactor.protocol.validation import checked_payload
from flowactor.testing import assert_replays
from flowactor.workflow import definition_of
from tests.released.recordings import recording

Context = dict[str, str]
ACME = {"tenant": "acme"}
ANN = ACME | {"user": "ann"}
PART = ["first"]
"""A value that a deployment changes."""


@dataclass
class Item:
    name: str


@fa.step
def look() -> Context:
    return fa.current_context()


@fa.step
async def relay() -> Context:
    return await fa.step_client().execute(look.run)


@fa.workflow
async def child(again: bool) -> Context:
    if again:
        with fa.context(part=PART[0]):
            fa.continue_as_new(child, False)
    return await look()


@fa.workflow
async def parent() -> list[Context]:
    call = fa.call(child, False)
    with fa.context(part=PART[0]):
        seen = list(await fa.gather(look(), fa.execute_child(child, False), fa.execute_child(call)))
        await fa.wait_condition(lambda: "part" in fa.current_context() and fa.now() is not None)
    with fa.context(tenant=None):
        seen.append(await fa.execute_child(child, False))
    return [*seen, await look()]


@fa.workflow
class TenantDesk:
    def __init__(self) -> None:
        self.seen = [fa.current_context()]
        self.is_done = False

    async def run(self, item: Item) -> list[Context]:
        with fa.context(waiting="yes"):
            await fa.wait_condition(lambda: self.is_done and "waiting" in fa.current_context())
        return [*self.seen, await look()]

    @fa.signal
    def finish(self) -> None:
        self.seen.append(fa.current_context())
        self.is_done = True

    @fa.update
    async def ask(self) -> Context:
        return await look()

    @ask.validator
    def _(self) -> None:
        if "user" not in fa.current_context():
            raise PermissionError("who asks?")

    @fa.query
    def who(self) -> Context:
        return fa.current_context()


@fa.workflow
async def asker(desk: str) -> Context:
    with fa.context(part=PART[0]):
        return await fa.get_handle(desk).query(TenantDesk.who)


@fa.actor
class Porter:
    def __init__(self) -> None:
        self.reminded: Context = {}

    @fa.update
    async def visit(self) -> Context:
        fa.remind(self.later, after=1)
        return await look()

    @visit.validator
    def _(self) -> None:
        if fa.current_context().get("user") == "mallory":
            raise PermissionError("not you")

    @fa.signal
    def later(self) -> None:
        self.reminded = fa.current_context()

    @fa.query
    def who(self) -> list[Context]:
        return [fa.current_context(), self.reminded]


JOBS = fa.Queue("jobs", concurrency=1)
APP = fa.App([look, relay, child, parent, TenantDesk, asker, Porter], queues=[JOBS])


def test_blocks_nest_and_restore_the_context():
    """Inner values win, None removes a name, and changing the returned dict changes nothing."""
    plan = enum.StrEnum("Plan", ["gold"])
    with fa.context({"x-id": "1"}, tenant="acme"):
        with fa.context({"x-id": None}, tenant=plan.gold):
            assert fa.current_context() == {"tenant": "gold"}
            assert type(fa.current_context()["tenant"]) is str
        fa.current_context().clear()
        assert fa.current_context() == {"tenant": "acme", "x-id": "1"}
    assert fa.current_context() == {}


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"tenant": 7}, "tenant must be a string, but its type is int"),
        ({7: "x"}, "the name 7 must be a non-empty string"),
        ("acme", "takes strings by name, not a str"),
        ({"long": "é" * 1100}, "more than the 2048 allowed"),
        ({"broken": "\ud800"}, "cannot be stored"),
    ],
    ids=["value", "name", "no mapping", "size", "surrogate"],
)
def test_a_bad_context_is_refused(values, message):
    """The error says what is wrong, and the context stays as it was."""
    with pytest.raises(fa.InvalidInput, match=message), fa.context(values):
        pass
    assert fa.current_context() == {}


def test_arguments_get_an_envelope_only_with_a_context():
    """The envelope is valid CBOR, which an older reader reduces to the arguments."""
    plain = fa.call(child, True).arguments
    with fa.context(ACME):
        wrapped = fa.call(child, True).arguments
    assert without_description(plain) == cbor2.dumps([True])
    assert fa.decode_value(wrapped, tuple[bool]) == (True,)
    assert cbor2.loads(wrapped).value[0] == "fa.context"
    assert envelope.without_context(wrapped) == plain
    assert first_form(wrapped) == cbor2.dumps([True])
    with pytest.raises(fa.InvalidInput, match="arguments and their context"):
        envelope.with_context(bytes(PAYLOAD_BYTES_MAX), ACME)


def test_a_node_refuses_a_malformed_context():
    """No run can later fail because of what a client has put into the envelope."""
    run, good = definition_of(child).run, envelope.with_context(cbor2.dumps([True]), {"a": "b"})
    for bad in (
        good[:-1],
        good[:-1] + b"\xff",
        good.replace(b"\x61b", b"\x41b"),
        envelope.with_context(b"\x81\xf5", ACME).replace(b"\x81\xf5", good),
        '\x1e{"a": 1}\n\x1e[true]',
        "\x1e{\n\x1e[true]",
    ):
        with pytest.raises(fa.InvalidInput):
            checked_payload(bad, run)
    assert checked_payload('\x1e{"a": "b"}\n\x1e[true]', run) == checked_payload(good, run)
    assert without_descriptions(checked_payload(good, run)) == good


async def test_children_and_steps_get_the_context_of_their_caller(nodes, autojump_clock):
    """This includes branches, prepared calls, continued runs and the requests of a step."""
    async with nodes(app=APP) as c:
        client, part = c.client(1), ACME | {"part": "first"}
        with fa.context(ACME):
            assert await client.execute(parent) == [part, part, part, {}, ACME]
            assert await client.execute(child, True) == part
            assert await client.execute(relay.run) == ACME
        assert await client.execute(relay.run) == {}


async def test_handlers_see_the_run_and_their_caller_after_a_restart(nodes, autojump_clock):
    """A caller's values do not stay in the run, and a repeated start ignores its context."""
    async with nodes(app=APP) as c:
        with fa.context(ACME):
            first = await c.client(1).start(TenantDesk.run, Item("tea"), id="desk")
        await c.stop(1)
        await c.start(1)
        with fa.context(tenant="other"):
            desk = await c.client(1).start(TenantDesk.run, Item("tea"), id="desk")
            with pytest.raises(fa.AlreadyExists):
                await c.client(1).start(TenantDesk.run, Item("rum"), id="desk")
        assert desk.run_id == first.run_id
        with pytest.raises(fa.UpdateFailed, match="who asks"):
            await desk.update(TenantDesk.ask)
        with fa.context(user="ann"):
            assert await desk.update(TenantDesk.ask) == await desk.query(TenantDesk.who) == ANN
            assert await c.client(1).execute(asker, "desk") == ANN | {"part": "first"}
        assert await desk.query(TenantDesk.who) == ACME
        with fa.context(user="ann"):
            await desk.signal(TenantDesk.finish)
        assert await desk.result() == [ACME, ANN, ACME]
        assert await (await desk.fork(before=look)).result() == [ACME, ANN, ACME]
        inputs = [event.value for event in await desk.history() if event.kind == "input"]
        assert inputs == [[Item("tea")]]
        typed = [
            each.value_as(tuple[Item]) for each in await desk.history() if each.kind == "input"
        ]
        assert typed == [(Item("tea"),)]


async def test_json_requests_carry_the_context(nodes, autojump_clock):
    """JSON from an end user cannot choose the context itself."""
    async with nodes(app=APP) as c:
        client = c.client(1)
        with fa.context(ACME):
            await client.start_json("TenantDesk", '{"name": "tea"}', id="desk")
            call = await client.call_json("child", "[false]")
        assert envelope.context_of(call.arguments) == ACME
        desk = client.get_handle("desk")
        with fa.context(user="ann"):
            assert await desk.update_json("ask", "[]") == await desk.query_json("who", "[]") == ANN
            await (await client.select(type=TenantDesk).begin("signal", name="finish")).wait()
        assert await desk.result() == [ACME, ANN, ACME]
        with pytest.raises(fa.InvalidInput, match="not JSON"):
            await client.start_json("child", '\x1e{"tenant": "acme"}\n\x1e[false]')


async def test_an_actor_sees_only_its_current_caller(nodes, autojump_clock):
    """Its validators, steps and queries do too, and a reminder keeps the context that set it."""
    async with nodes(app=APP) as c:
        porter = c.client(1).get_actor(Porter, "door")
        assert await porter.update(Porter.visit) == {}
        with fa.context(user="mallory"), pytest.raises(fa.UpdateFailed, match="not you"):
            await porter.update(Porter.visit)
        with fa.context(ACME):
            assert await porter.update(Porter.visit) == ACME
        await trio.sleep(2)
        with fa.context(user="ann"):
            assert await porter.query(Porter.who) == [{"user": "ann"}, ACME]


async def test_runs_that_start_later_keep_their_context(nodes, autojump_clock):
    """A queue, a debounce and a schedule pass it on, but not the context of an operator."""
    async with nodes(app=APP) as c:
        client = c.client(1)
        with fa.context(ACME):
            queued = await client.start(look.run, queue=JOBS)
            debounced = await client.debounce(look.run, id="typing", quiet=1)
            call = fa.call(child, False)
        with fa.context(user="operator"):
            await client.schedules.put(fa.Schedule("often", call, every=5))
        await trio.sleep(11)
        scheduled = [run async for run in client.select(type=child)]
        assert await queued.result() == await debounced.result() == ACME
        assert scheduled
        for run in scheduled:
            assert await client.get_handle(run.workflow_id).result() == ACME


async def test_the_context_of_a_node_does_not_leak_into_runs(nodes, autojump_clock):
    """An embedded node may be started inside a block, whose context its tasks inherit."""
    with fa.context(tenant="host"):
        async with nodes(app=APP) as c:
            with fa.context(tenant=None):
                desk = await c.client(1).start(TenantDesk.run, Item("tea"))
                await desk.signal(TenantDesk.finish)
                assert await desk.result() == [{}, {}, {}]


async def test_a_replay_does_not_compare_contexts(nodes, autojump_clock, monkeypatch):
    """A deployment may change the values that workflow code sends."""
    async with nodes(app=APP) as c:
        client = c.client(1)
        await client.start(TenantDesk.run, Item("tea"), id="desk")
        runs = [await client.start(parent), await client.start(asker, "desk")]
        for run in runs:
            await run.result()
        histories = [await run.export() for run in runs]
    monkeypatch.setitem(globals(), "PART", ["a longer value"])
    assert_replays(APP, *histories)


@fa.workflow
async def veteran() -> list[Context]:
    await fa.sleep(100)
    with fa.context(ACME):
        return [await look(), await fa.execute_child(child, False)]


@recording(fa.App([veteran, child]), level=CONTEXTS - 1, size=2)
async def run_before_contexts(c):
    await c.client(1).start(veteran, id="old")


@pytest.mark.long
async def test_a_run_from_before_contexts_never_sends_one(tmp_path, autojump_clock):
    """Its own code sees the context, and so do the runs that start after the upgrade."""
    async with run_before_contexts.upgraded(tmp_path) as c:
        with fa.context(ACME):
            assert await c.client(1).execute(child, False) == ACME
        assert await c.client(1).get_handle("old").result() == [ACME, {}]


@fa.workflow
async def fan_out() -> list[Context]:
    calls = []
    for tenant in ("a", None):
        with fa.context(tenant=tenant):
            calls += [look(), fa.execute_child(child, False)]
    with fa.context(tenant=None):
        last = look()
    return [*await fa.gather(*calls, look(), limit=2), await last, await look()]


@fa.workflow
async def roll_back() -> list[Context]:
    seen: list[Context] = []

    async def note() -> None:
        seen.append(await look())

    with suppress(ZeroDivisionError):
        async with fa.saga() as saga:
            for tenant in ("a", None):
                with fa.context(tenant=tenant):
                    await saga.step(look, undo=note)
            raise ZeroDivisionError
    return [*seen, await look()]


@pytest.mark.parametrize(
    ("workflow", "expected"),
    [
        (fan_out, [{"tenant": "a"}, {"tenant": "a"}, {}, {}, ACME, {}, ACME]),
        (roll_back, [{}, {"tenant": "a"}, ACME]),
    ],
    ids=["awaited later", "compensation"],
)
async def test_work_that_outlasts_its_block_keeps_its_context(
    nodes, autojump_clock, workflow, expected
):
    """Otherwise it would be done for the tenant of the run."""
    async with nodes(app=fa.App([workflow, child])) as c:
        with fa.context(ACME):
            assert await c.client(1).execute(workflow) == expected
