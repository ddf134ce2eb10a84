"""Decorators and the registry: early errors with helpful messages, and a typed public API."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import flowactor as fa
from flowactor.workflow import HandlerKind, definition_of, handler_of
from tests.workflow.driver import Driver
from tests.workflow.flows import Order

ROOT = Path(__file__).parents[2]


@fa.workflow(version=1, name="Hello")
class HelloOne:
    async def run(self, name: str, /, greeting: str = "hello") -> str:
        return f"{greeting} {name}"

    @fa.signal
    def poke(self, times: int) -> None: ...

    @fa.query
    def mood(self) -> str:
        return "fine"


@fa.workflow(version=2, name="Hello", standby="cold")
class HelloTwo(HelloOne):
    @fa.signal
    def poke(self, times: int) -> None: ...

    @fa.signal
    async def wave(self) -> None: ...


@fa.workflow
class Lonely:
    async def run(self) -> None: ...


def test_definitions_know_their_class():
    """Type, version, handlers and signatures; a subclass that inherits ``run`` has its own
    definition.
    """
    one, two = definition_of(HelloOne.run), definition_of(HelloTwo.run)
    assert (one.name, one.version, one.standby, one.cls) == ("Hello", 1, "warm", HelloOne)
    assert (two.name, two.version, two.standby, two.cls) == ("Hello", 2, "cold", HelloTwo)
    assert definition_of(HelloTwo) is two
    assert list(one.signals) == ["poke"]
    assert list(two.signals) == ["poke", "wave"]
    assert dict(one.run.hints) == {"name": str, "greeting": str}
    assert one.run.returns is str
    assert handler_of(HelloOne.mood, HandlerKind.QUERY).signature.returns is str
    assert Driver(HelloTwo, "you").run() == "hello you"


def test_arguments_from_json():
    """Arguments can be written as a JSON array, or as a single value."""
    signature = definition_of(HelloOne).run
    assert signature.decode(signature.encode_json('["ada", "hi"]')) == (("ada", "hi"), {})
    assert signature.decode(signature.encode_json('"ada"')) == (("ada",), {})
    with pytest.raises(
        fa.InvalidInput,
        match="arguments of Hello: 0 arguments given, but the parameters are: name, g",
    ):
        signature.encode_json("[]")
    with pytest.raises(fa.InvalidInput, match="arguments of Hello: not JSON"):
        signature.encode_json("{")


def test_app_registers_versions_side_by_side():
    """Versions of one type coexist; the highest is the default."""
    app = fa.App([HelloTwo, Lonely, HelloOne])
    assert app.registered == (("Hello", 1), ("Hello", 2), ("Lonely", 1))
    assert app.get("Hello").version == 2
    assert app.get("Hello", 1).cls is HelloOne
    assert app.find("Hello", 3) is None
    assert [definition.name for definition in app.definitions] == ["Hello", "Hello", "Lonely"]


def test_app_rejects_duplicates_and_lists_its_types():
    """Registering a (type, version) pair twice fails; the error for an unknown type lists the known
    ones.
    """
    with pytest.raises(
        fa.ConfigurationError, match="Hello v1 is registered twice: HelloOne and HelloOne"
    ):
        fa.App([HelloOne, HelloOne])
    with pytest.raises(
        fa.ConfigurationError, match=r"Order is not a workflow: decorate it with @fa\.workflow"
    ):
        fa.App([Order])
    app = fa.App([HelloOne, Lonely])
    with pytest.raises(
        fa.UnknownWorkflowType,
        match="'Nope' is not registered; the registered types are: Hello v1, Lonely v1",
    ):
        app.get("Nope")
    with pytest.raises(fa.UnknownWorkflowType, match="'Hello' version 7 is not registered"):
        app.get("Hello", 7)
    with pytest.raises(fa.UnknownWorkflowType, match="the registered types are: nothing"):
        fa.App([]).get("Nope")


@fa.workflow
class BadHint:
    async def run(self, value: "NoSuchType") -> None: ...  # type: ignore[name-defined]  # noqa: F821


def test_app_resolves_type_hints():
    """An unresolvable type hint is an error when the service starts, not when a run does."""
    with pytest.raises(
        fa.ConfigurationError, match="arguments of BadHint: name 'NoSuchType' is not defined"
    ):
        fa.App([BadHint])


def no_run() -> Any:
    class Bad: ...

    return Bad


def sync_run() -> Any:
    class Bad:
        def run(self) -> None: ...

    return Bad


def init_with_input() -> Any:
    class Bad:
        def __init__(self, order: Order) -> None: ...
        async def run(self) -> None: ...

    return Bad


def two_names() -> Any:
    class Bad:
        async def run(self) -> None: ...
        @fa.signal
        def go(self) -> None: ...
        @fa.query(name="go")
        def other(self) -> None: ...

    return Bad


def bare_override() -> Any:
    class Bad(HelloOne):
        def poke(self, times: int) -> None: ...

    return Bad


def no_self() -> Any:
    class Bad:
        async def run() -> None: ...  # type: ignore[misc]

    return Bad


def starred() -> Any:
    class Bad:
        async def run(self, *orders: Order) -> None: ...

    return Bad


@pytest.mark.parametrize(
    ("make", "text"),
    [
        (no_run, "Bad needs its code as 'async def run"),
        (sync_run, "Bad needs its code as 'async def run"),
        (init_with_input, "takes 'order', but it is called without"),
        (two_names, "two handlers named 'go'"),
        (bare_override, "Bad.poke overrides a handler"),
        (no_self, "its first parameter is self"),
        (starred, r"\*orders: .*Order cannot be recorded"),
    ],
)
def test_bad_workflow_classes_are_refused(make: Any, text: str):
    """Errors in a class are reported when it is decorated, with the correction."""
    with pytest.raises(fa.ConfigurationError, match=text):
        fa.workflow(make())


def test_bad_decorations_are_refused():
    """Versions, standby modes and handlers are checked by the decorator."""
    with pytest.raises(fa.ConfigurationError, match="version is 0"):
        fa.workflow(version=0)(Lonely)
    with pytest.raises(fa.ConfigurationError, match="standby is 'tepid'"):
        fa.workflow(standby="tepid")(Lonely)  # type: ignore[arg-type]
    with pytest.raises(fa.ConfigurationError, match="query slow must be a plain method"):

        @fa.query
        async def slow(self: object) -> None: ...

    with pytest.raises(fa.ConfigurationError, match="first parameter is self"):

        @fa.signal
        def lost() -> None: ...

    with pytest.raises(
        fa.InvalidInput,
        match=r"HelloOne\.mood is not a valid signal of a workflow: decorate it with @fa\.sig",
    ):
        handler_of(HelloOne.mood, HandlerKind.SIGNAL)


class Plain:
    async def run(self) -> None: ...


@pytest.mark.parametrize(
    ("reference", "text"),
    [
        (Plain.run, r"^Plain\.run: decorate Plain with @fa\.workflow\(version=1\)$"),
        (Plain, r"^Plain is not a workflow: decorate it with @fa\.workflow\(version=1\)$"),
        (
            HelloOne.mood,
            r"^HelloOne\.mood is not a workflow: give its class, or the run of its class$",
        ),
        ("Plain", "^'Plain' is not a workflow: give its class"),
    ],
)
def test_the_error_for_an_undecorated_class_shows_the_decorator(reference: object, text: str):
    """The error uses the names in the source, not memory addresses."""
    with pytest.raises(fa.InvalidInput, match=text):
        definition_of(reference)


@pytest.mark.parametrize(
    ("given", "text"), [(HelloOne, r"fa\.App\(\[HelloOne\]\)"), (3, r"not 3: write fa\.App")]
)
def test_an_app_takes_a_list(given: Any, text: str):
    """Passing a single class is the most likely mistake; the error shows the correct call."""
    with pytest.raises(fa.ConfigurationError, match=text):
        fa.App(given)


def test_code_without_parameters_takes_no_arguments():
    """The error for a function without parameters does not list parameters."""
    signature = definition_of(Lonely).run
    with pytest.raises(
        fa.InvalidInput, match="arguments of Lonely: it takes no arguments, 1 given"
    ):
        signature.encode_json("1")
    with pytest.raises(
        fa.InvalidInput, match="it takes no arguments, but the call has 2 by position"
    ):
        signature.encode((1, 2), {})


def test_workflow_calls_outside_a_workflow_are_misuse():
    """The error for a workflow function called elsewhere says where it works."""
    for call in (fa.now, fa.random, fa.uuid4, fa.time_ns, fa.workflow_info):
        with pytest.raises(
            fa.WorkflowMisuse, match=f"{'random' if call is fa.uuid4 else call.__name__} works only"
        ):
            call()
    with (
        pytest.raises(fa.WorkflowMisuse, match="a cancel scope works only inside"),
        fa.move_on_after(1),
    ):
        pass


TYPED = """
from typing import assert_type
import flowactor as fa
from tests.workflow.flows import Order, charge_card

async def count(order: Order, by: int) -> int:
    return by

def price(order: Order) -> float:
    return 1.5

@fa.workflow(version=3)
class Typed:
    async def run(self, order: Order) -> str:
        assert_type(await charge_card(order, urgent=True), str)
        assert_type(await fa.variable("x", 1), fa.Variable[int])
        assert_type(await fa.compute("c", count, order, 3), int)
        assert_type(await fa.compute("p", price, order), float)
        assert_type(await fa.gather(charge_card(order), charge_card(order)), list[str])
        both = await fa.gather(charge_card(order), return_exceptions=True)
        assert_type(both, list[str | Exception])
        assert_type(await fa.race(charge_card(order)), str)
        async with fa.open_nursery() as nursery:
            nursery.start_soon(charge_card, order)
            nursery.start_soon(count, order, 1)
        return ""

    @fa.signal
    def note(self, text: str) -> None: ...

    @fa.query
    def size(self, unit: str = "m") -> int:
        return 1

assert_type(Typed().size("m"), int)

async def wrong(order: Order) -> None:
    await charge_card("x")  # type: ignore[arg-type]
    await fa.compute("c", count, order, "3")  # type: ignore[arg-type,call-arg]
    async with fa.open_nursery() as nursery:
        nursery.start_soon(count, order)  # type: ignore[arg-type,call-arg]
"""


TYPED_FUNCTIONS = """
# mypy: warn-unused-ignores, disable-error-code="ignore-without-code"
from typing import assert_type
import flowactor as fa

@fa.workflow
async def greet(name: str, times: int = 1) -> str:
    return name * times

@fa.step
def charge(cents: int) -> float:
    raise fa.RetryAfter(3)

@fa.workflow(version=2)
async def parent() -> int:
    assert_type(await charge.options(start_to_close=5)(1), float)
    await charge.options(slots=2)("1")  # type: ignore
    assert_type(await greet("a", times=2), str)
    assert_type(await fa.execute_child(greet, "a"), str)
    assert_type(await fa.start_child(greet.run, "a", 2), fa.RunHandle[str])
    assert_type(fa.get_handle("x", workflow=greet), fa.RunHandle[str])
    await fa.execute_child(greet)  # type: ignore
    fa.continue_as_new(parent)

@fa.workflow(version=2)
class Full:
    async def run(self, count: int) -> bytes:
        return bytes(count)

async def serve(client: fa.Client, blocking: fa.sync.Client) -> None:
    assert_type(await client.start(greet, "a"), fa.WorkflowHandle[str])
    assert_type(blocking.execute(parent), int)
    await client.execute(greet, 1)  # type: ignore
    await client.list(type=greet)

app = fa.App([greet, parent, Full], schedules=[fa.Schedule("s", fa.call(greet, "a"), every=9)])
assert_type(fa.run(greet, "Ada"), str)
assert_type(fa.run(Full.run, 1), bytes)
fa.run(greet)  # type: ignore
fa.run(greet, "a", "b")  # type: ignore
"""


@pytest.mark.long  # runs a type checker without its cache
def test_the_public_surface_is_typed(tmp_path: Path):
    """A strict type checker infers results and rejects wrong arguments in user code."""
    path = tmp_path / "typed.py"
    path.write_text(TYPED)
    command = [
        sys.executable,
        "-m",
        "mypy",
        "--strict",
        "--no-warn-unused-ignores",
        "--follow-imports=silent",
    ]
    functions = tmp_path / "typed_functions.py"
    functions.write_text(TYPED_FUNCTIONS)
    command += [str(path), str(functions)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
