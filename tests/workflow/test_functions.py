"""Workflows that are plain async functions."""

import sys
import time
import types
from typing import Any

import pytest
import trio

import flowactor as fa
from flowactor.testing import SimulatedCluster, assert_replays, simulate_test
from flowactor.workflow import Interpreter, definition_of
from flowactor.workflow.discovery import collect_app
from tests.workflow.driver import Driver


@fa.step
async def hello(name: str) -> str:
    return f"Hello, {name}"


@fa.workflow
async def greet(name: str, mark: str = "") -> str:
    """Say hello."""
    return await hello(name) + mark


@fa.workflow(name="greet", version=2)
async def greet_loudly(name: str) -> str:
    return (await hello(name)).upper()


@fa.workflow
async def family(name: str) -> list[str]:
    child = await fa.start_child(greet, "child", queue=LINE)
    branches = await fa.gather(greet("a"), greet("b"))
    step = await fa.execute_child(hello.run, "step")
    return [await greet(name), *branches, await child.result(), step]


@fa.workflow
async def count_down(left: int) -> str:
    await fa.sleep(1)
    if left:
        fa.continue_as_new(count_down, left - 1)
    return "done"


@fa.workflow
async def spell(letters: set[str]) -> str:
    return "".join([await hello(each) for each in letters]).replace("Hello, ", "")


@fa.workflow
async def spell_inline(letters: set[str]) -> str:
    return await unlisted(letters)


@fa.workflow
async def unlisted(letters: set[str]) -> str:
    return "".join(letters)


@fa.workflow
async def careless(mistake: str) -> None:
    if mistake == "step":
        hello("x")
    elif mistake == "workflow":
        greet("x")
    elif mistake == "foreign":
        await trio.sleep(1)
    elif mistake == "clock":
        time.time()
    await hello("y")


LINE = fa.Queue("line", concurrency=1)
HOURLY = fa.Schedule("hourly", fa.call(greet, "clock"), every=3600)


def test_a_function_keeps_its_name_and_docstring():
    """The decorator names the type after the function, unless it is given a name and version."""
    assert (greet.__name__, greet.__doc__, repr(greet)) == (
        "greet",
        "Say hello.",
        "<workflow greet>",
    )
    assert fa.App([greet, greet_loudly]).registered == (("greet", 1), ("greet", 2))
    assert Driver(greet, "Ada").run() == Driver(greet.run, "Ada").run() == "Hello, Ada"


@pytest.mark.long
def test_functions_work_on_a_cluster():
    """Clients, children, queues, versions, failover and replay accept a function like a class."""
    app = fa.App([greet, greet_loudly, family, count_down, hello], queues=[LINE])

    async def body(cluster: SimulatedCluster) -> Any:
        client = cluster.client
        assert await client.execute(greet, "Ada", "!") == "Hello, Ada!"
        assert await client.execute("greet", "Ada") == "HELLO, ADA"
        counting = await client.start(count_down, 2)
        cluster.crash(cluster.owner(counting))
        assert await counting.result() == "done"
        handle = await client.start(family, "Ada")
        names = ["Ada", "a", "b", "child", "step"]
        assert await handle.result() == [f"Hello, {name}" for name in names]
        assert await client.select(type=family).count() == 1
        with pytest.raises(fa.InvalidInput, match="arguments of greet"):
            await client.start(greet, 3)
        return await handle.export()

    assert_replays(app, simulate_test(body, app=app))


def test_sets_have_one_order_in_functions():
    """Sets are ordered in a workflow function, and in one that is only awaited inline."""
    fa.App([spell, spell_inline])
    letters = "abcdefghijkl"
    assert Driver(spell, set(letters)).run() == Driver(spell_inline, set(letters)).run() == letters


@pytest.mark.parametrize(
    ("mistake", "text"),
    [
        ("step", "calls step hello without await"),
        ("workflow", "calls workflow greet without await"),
        ("foreign", "uses trio.sleep"),
    ],
)
def test_await_mistakes_are_found_in_functions(mistake: str, text: str):
    """The error names the line of the function."""
    with pytest.raises(fa.WorkflowMisuse, match=rf"test_functions\.py:\d+ {text}"):
        Driver(careless, mistake).run()


def test_a_strict_replay_finds_the_clock_in_a_function():
    """The nondeterminism guard sees the frames of a function."""
    driver = Driver(careless, "clock")
    strict = Interpreter(driver.definition, driver.info, strict=True)
    (end,) = strict.activate(driver.now_ns, driver.history[0].events).commands
    assert "calls time.time" in end.failure.message


def test_a_call_outside_a_workflow_is_refused():
    """It would otherwise run as if it were durable."""
    with pytest.raises(fa.WorkflowMisuse, match=r"write fa\.run\(greet, \.\.\.\)"):
        greet("Ada")


async def undecorated() -> None: ...


def test_what_cannot_be_a_workflow_is_explained():
    """Plain functions, generators, methods, steps and missing decorators each get advice."""

    async def generator():
        yield

    async def method(self): ...

    for given, text in [
        (lambda: None, "async def"),
        (generator, "without yield"),
        (method, "on its class"),
        (hello, "a class or an 'async def' function"),
    ]:
        with pytest.raises(fa.ConfigurationError, match=text):
            fa.workflow(given)
    with pytest.raises(fa.ConfigurationError, match=r"decorate it with @fa\.workflow"):
        fa.App([undecorated])
    with pytest.raises(fa.ConfigurationError, match=r"write fa\.App\(\[greet\]\)"):
        fa.App(greet)


def test_an_app_is_collected_from_a_module():
    """It has the module's workflows and schedules, and the children and queues that they use."""
    module = types.ModuleType("script")
    vars(module).update(family=family, again=family, HOURLY=HOURLY, fa=fa)
    app = collect_app(module)
    assert app.registered == (("family", 1), ("greet", 1), ("hello", 1))
    assert (app.loop, list(app.queues), list(app.schedules)) == ("asyncio", [LINE], [HOURLY])
    assert not collect_app(module, schedules=False).schedules


def test_a_given_workflow_replaces_one_of_the_module():
    """A local function may have the name of a workflow at module level."""

    @fa.workflow(name="spell")
    async def local() -> None: ...

    assert collect_app(sys.modules[__name__], local).get("spell").cls is definition_of(local).cls
