"""Every public duration accepts a ``timedelta``, and every public path a string or ``PathLike``."""

import inspect
import os
import re
import types
import typing
from collections.abc import Iterator
from datetime import timedelta
from functools import cache
from importlib import import_module
from itertools import pairwise
from pathlib import Path

import attrs
import pytest
from hypothesis import Phase, find, settings

import flowactor as fa
from flowactor import flows, testing
from flowactor.backups.blob_collection import BlobLocations
from flowactor.simulation.faults import Crash, SlowLink
from flowactor.simulation.scenario import Start
from flowactor.stores import Store

MODULES = (
    "flowactor",
    "flowactor.flows",
    "flowactor.sync",
    "flowactor.testing",
    "flowactor.simulation.changes",
    "flowactor.simulation.faults",
    "flowactor.simulation.orders",
    "flowactor.simulation.scenario",
    "flowactor.simulation.strike",
)
NOT_DURATIONS = {"backoff_coefficient", "factor", "chance", "odds", "rate", "place", "attributes"}
IN_OTHER_UNITS = {"minutes", "hours", "days"}
SOUNDS_LIKE_A_DURATION = re.compile(r"(seconds|timeout|interval|delay)$")
SOUNDS_LIKE_A_PATH = re.compile(r"(^|_)(path|folder|directory)$")
SECOND = timedelta(seconds=1)


class Location(os.PathLike[str]):
    """A path-like object that is not a ``Path``."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def __fspath__(self) -> str:
        return str(self._path)


def public_functions() -> Iterator[tuple[str, typing.Callable]]:
    """The exported functions, and the constructors and methods of exported classes."""
    for module in map(import_module, MODULES):
        is_simulation = module.__name__.startswith("flowactor.simulation")
        for name in module.__all__:
            value = getattr(module, name)
            if inspect.isfunction(value) and not is_simulation:
                yield f"{module.__name__}.{name}", value
            elif inspect.isclass(value):
                for member, function in inspect.getmembers_static(value, inspect.isfunction):
                    is_ours = function.__module__.startswith("flowactor")
                    if is_ours and (member in {"__init__", "__call__"} or member[0] != "_"):
                        yield f"{module.__name__}.{name}.{member}", function


def alternatives(hint: object) -> set[object]:
    """The members of a union, without their type arguments."""
    is_union = typing.get_origin(hint) in {typing.Union, types.UnionType}
    members = typing.get_args(hint) if is_union else [hint]
    return {typing.get_origin(member) or member for member in members}


IMPORTED_LATER = {
    "Backup": fa.Backup,
    "BlobLocations": BlobLocations,
    "Store": Store,
    "RetryPolicy": fa.RetryPolicy,
}


@cache
def public_parameters() -> list[tuple[str, str, set[object]]]:
    """Each parameter's function, name and accepted types, including overloads and ``**options``."""
    found = []
    for where, function in public_functions():
        for variant in (function, *typing.get_overloads(function)):
            hints = inspect.get_annotations(inspect.unwrap(variant))
            for name, hint in hints.items():
                if name == "return":
                    continue
                if isinstance(hint, str) and re.search("float|Span|timedelta|Path", hint):
                    hint = typing.get_type_hints(variant, localns=IMPORTED_LATER)[name]  # noqa: PLW2901
                options = {name: hint}
                if typing.get_origin(hint) is typing.Unpack:
                    [packed] = typing.get_args(hint)
                    options = (
                        typing.get_type_hints(packed, localns=IMPORTED_LATER)
                        if typing.is_typeddict(packed)
                        else {}
                    )
                found += [(where, key, alternatives(value)) for key, value in options.items()]
    return found


def test_every_duration_is_annotated_with_seconds_and_timedelta():
    """A parameter that takes a float takes a timedelta too, unless it is known not to be a time."""
    durations = {
        f"{where}({name})": accepted
        for where, name, accepted in public_parameters()
        if name not in NOT_DURATIONS | IN_OTHER_UNITS
        and (accepted & {float, timedelta} or SOUNDS_LIKE_A_DURATION.search(name))
        and where != "flowactor.Range.__init__"  # its bounds are values of attributes
        and not where.endswith(".let_time_pass")  # a rule that Hypothesis calls
    }
    assert {"flowactor.sleep(seconds)", "flowactor.Client.start(delay)"} <= durations.keys()
    assert [
        name for name, accepted in durations.items() if not accepted >= {float, timedelta}
    ] == []


def test_every_path_is_annotated_with_str_and_pathlike():
    """No parameter demands a ``Path``."""
    paths = {
        f"{where}({name})": accepted
        for where, name, accepted in public_parameters()
        if accepted & {Path, os.PathLike} or SOUNDS_LIKE_A_PATH.search(name)
    }
    assert "flowactor.NodeConfig.__init__(data)" in paths
    assert [name for name, accepted in paths.items() if not accepted >= {str, os.PathLike}] == []


@fa.step(
    start_to_close=5 * SECOND,
    schedule_to_close=60 * SECOND,
    heartbeat=4 * SECOND,
    retry=fa.RetryPolicy(2 * SECOND, maximum_interval=3 * SECOND),
)
async def succeed_at_third_attempt() -> None:
    if fa.step_info().attempt < 3:
        raise OSError("not yet")


@fa.workflow
class Waits:
    """Returns how many seconds each kind of wait took."""

    @fa.update
    async def ping(self) -> str:
        return "pong"

    async def run(self) -> list[int]:
        times = [fa.now()]
        await fa.sleep(SECOND)
        times.append(fa.now())
        with fa.move_on_after(2 * SECOND):
            await fa.sleep(60)
        times.append(fa.now())
        with fa.CancelScope(relative_deadline=3 * SECOND), fa.fail_after(60 * SECOND):
            await fa.sleep(60)
        times.append(fa.now())
        await fa.wait_condition(lambda: False, timeout=4 * SECOND)
        times.append(fa.now())
        await succeed_at_third_attempt()
        times.append(fa.now())
        return [round((end - start) / SECOND) for start, end in pairwise(times)]


APP = fa.App([Waits])


@pytest.mark.parametrize(
    "make",
    [
        lambda s: fa.RetryPolicy(2 * s, maximum_interval=9 * s),
        lambda s: fa.NodeConfig(
            data="d", owner_lease_seconds=9 * s, code_seconds=8 * s, code_cpu_seconds=7 * s, drain=s
        ),
        lambda s: fa.World(mark_seconds=s, idle_seconds=2 * s, warm_seconds=3 * s),
        lambda s: flows.linear(s, maximum=9 * s, jitter=2 * s),
        lambda s: flows.exponential(s, maximum=9 * s, jitter=2 * s),
        lambda s: testing.Scenario(
            app=APP,
            seconds=9 * s,
            healing_seconds=20 * s,
            horizon_seconds=30 * s,
            acts=(Start(s, "Waits", "w", delay=2 * s),),
            faults=(Crash(1, s, until=2 * s), SlowLink(1, 2, s, at=3 * s)),
        ),
    ],
)
def test_settings_store_a_timedelta_as_seconds(make):
    """Settings are the same whichever form their durations were given in."""

    def numbers(made):
        return attrs.asdict(made, filter=lambda _, value: isinstance(value, float | tuple))

    assert numbers(make(SECOND)) == numbers(make(1.0)) != {}


def test_a_negative_timedelta_is_refused():
    """A timedelta is validated like a number."""
    with pytest.raises(fa.ConfigurationError, match="initial_interval"):
        fa.RetryPolicy(-SECOND)
    with pytest.raises(fa.ConfigurationError, match="drain"):
        fa.NodeConfig(data="d", drain=-SECOND).check()


@pytest.mark.parametrize("form", [str, Location])
def test_node_settings_store_paths(tmp_path, form):
    """Strings and path-like objects become ``Path`` objects, and other values are refused."""
    given = form(tmp_path)
    config = fa.NodeConfig(data=given, tls=given, tokens=given, audit=given)
    assert (config.data, config.tls, config.tokens, config.audit) == (tmp_path,) * 4
    with pytest.raises(fa.ConfigurationError, match="7 is not a valid path"):
        fa.NodeConfig(data=7)


@pytest.mark.long
async def test_nodes_and_connections_accept_both_forms(tmp_path):
    """A real node starts on a string, and is reached and drained with timedeltas."""
    async with fa.local_cluster(APP, data=str(tmp_path / "local"), size=1) as [node]:
        assert node.config.data.parent == tmp_path / "local"
    config = fa.NodeConfig(data=Location(tmp_path / "own"), listen="127.0.0.1:0", bootstrap=True)
    limits = {"connect_timeout": 30 * SECOND, "request_timeout": 30 * SECOND}
    async with fa.Node(APP, config) as node, fa.connect(node.address, **limits) as client:
        assert (await client.status()).node == node.node_id
        await node.drain(30 * SECOND)


@pytest.mark.long
def test_a_timedelta_waits_as_long_as_its_seconds():
    """Workflows, steps, clients and the simulator honor timedeltas."""

    async def body(cluster):
        began = cluster.now
        run = await cluster.client.start(Waits.run, delay=6 * SECOND, timeout=60 * SECOND)
        with pytest.raises(fa.DeadlineExceeded):
            await run.wait(7 * SECOND)
        assert round(cluster.now - began) == 7
        assert await run.update(Waits.ping, timeout=SECOND) == "pong"
        assert await run.result(60 * SECOND) == [1, 2, 3, 4, 2 + 3]
        began = cluster.now
        await cluster.sleep(timedelta(minutes=1), minutes=1)
        return round(cluster.now - began)

    limits = {"settle_seconds": 60 * SECOND, "limit_seconds": 600 * SECOND}
    assert testing.simulate_test(body, app=APP, nodes=1, **limits) == 120


@pytest.mark.long
def test_strategies_accept_timedeltas():
    """Generated scenarios get their durations in seconds."""
    scenarios = testing.scenarios(APP, Waits, seconds=3 * SECOND, healing_seconds=50 * SECOND)
    scenario = find(scenarios, lambda _: True, settings=settings(phases=[Phase.generate]))
    assert (scenario.seconds, scenario.healing_seconds) == (3, 50)
