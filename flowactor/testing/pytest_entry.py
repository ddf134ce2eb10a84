"""The pytest plugin, which pytest imports at every start.

A copy is installed as ``_flowactor_pytest`` next to the package, because importing ``flowactor``
takes a quarter of a second and most runs of pytest simulate nothing. ``flowactor.testing.plugin``
is imported only for simulated tests, and ``flowactor.testing.crashes`` only for ``--crash-test``.
"""

from __future__ import annotations  # an old pytest lacks some of these classes

import os
import re
from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING, Any, NoReturn

import pytest

if TYPE_CHECKING:
    from flowactor.testing.plugin import SimulatedItem

__all__: list[str] = []

APP = "flowactor_app"
CLOCK = "flowactor_clock"
# Each of these needs an entry in ``plugin._FIXTURE_VALUES``, which supplies its real value.
FIXTURES = frozenset({"simulated_client", "simulated_cluster", "simulated_world"})
MARKER = (
    "simulated(nodes=3, seeds=1, seed=None, sockets=False, settle_seconds=60.0, "
    "limit_seconds=600.0, invariants=(), fakes={}): run an async test inside a simulation of "
    "flowactor, once for each seed"
)
CRASH_MARKER = (
    "crash_test(may_repeat=[], ignore=[], skip=False): for --crash-test, the calls, messages and"
    " tables that are harmless to repeat, and the columns that may differ"
)
_PREPARED = "_flowactor_simulated"
_OUTSIDE = "FLOWACTOR_OUTSIDE_TESTS"  # see ``_support.under_test``
_PYTEST_MIN = (7, 4)


def _function(text: str) -> str:
    """Validate the value of ``--crash-function``."""
    if not re.fullmatch(r"[\w.]+:[\w.]+", text):
        raise pytest.UsageError(
            f"--crash-function {text}: write the module, a colon and the function, as in"
            " billing.jobs:charge or billing.jobs:Charge.run"
        )
    return text


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("flowactor")
    group.addoption(
        "--crash-test",
        action="store_true",
        help="repeat each test with a crash after each effect of its steps",
    )
    group.addoption(
        "--crash-overlap",
        action="store_true",
        help="like --crash-test, and also let a second attempt overtake the first at each write",
    )
    group.addoption(
        "--crash-tasks",
        action="store_true",
        help="like --crash-test, and also crash the Celery and Django tasks that tests run",
    )
    group.addoption(
        "--crash-function",
        action="append",
        default=[],
        type=_function,
        metavar="MODULE:NAME",
        help="like --crash-test, and also crash this function, which its system repeats after a"
        " crash",
    )
    group.addoption(
        "--crash-point",
        metavar="STEP:N",
        help="like --crash-test, but only at this point, as printed in a report",
    )
    group.addoption(
        "--crash-record",
        action="store_true",
        help="like --crash-test, and write the findings to crash-findings.txt, so that later runs"
        " fail only on new ones",
    )
    group.addoption(
        "--crash-allow-host",
        action="append",
        default=[],
        metavar="HOST",
        help="let --crash-test repeat effects on this host, although it is not loopback",
    )
    group.addoption(
        "--simulated-seed",
        type=int,
        metavar="N",
        help="run simulated tests of flowactor only with this seed",
    )


def _tests_crashes(options: Any) -> bool:
    names = ("test", "overlap", "point", "tasks", "function", "record")
    return any(getattr(options, f"crash_{name}", None) for name in names)


def _observe(options: Any) -> None:
    """Patch libraries so that the crash test sees their side effects. Repeating it is harmless."""
    if getattr(pytest, "version_tuple", ())[:2] < _PYTEST_MIN:
        raise pytest.UsageError(
            f"the crash test needs pytest 7.4 or later, not {pytest.__version__}"
        )
    from flowactor.testing.crashes import direct, observers

    observers.install()
    direct.install(tasks=options.crash_tasks, functions=tuple(options.crash_function))


def _note_real_cluster(config: pytest.Config) -> None:
    """Note the address in the environment, which no test has named. ``enqueue`` refuses it."""
    known = os.environ.get(_OUTSIDE)
    if known is None:
        config.add_cleanup(lambda: os.environ.pop(_OUTSIDE, None))  # type: ignore[arg-type]
    addresses = (known, os.environ.get("FLOWACTOR_CONNECT"))
    os.environ[_OUTSIDE] = ",".join(filter(None, addresses))


@pytest.hookimpl(tryfirst=True)
def pytest_collection_finish(session: pytest.Session) -> None:
    """Importing the application may have loaded a ``.env`` file."""
    _note_real_cluster(session.config)


@pytest.hookimpl(hookwrapper=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> Generator[None, object, None]:
    """Observe before Django or a ``conftest.py`` can open a connection, or enqueue a task."""
    _note_real_cluster(early_config)
    if _tests_crashes(early_config.known_args_namespace):
        _observe(early_config.known_args_namespace)
    yield


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", MARKER)
    config.addinivalue_line("markers", CRASH_MARKER)
    if _tests_crashes(config.option):
        from flowactor.testing.crashes.plugin import CrashTest

        _observe(config.option)  # a worker of xdist gets its options only now
        config.pluginmanager.register(CrashTest(config), "flowactor-crash-test")


class _OnlyInTheTest:
    """The value of the fixtures outside of the test function, for example in other fixtures. Each
    run of the test replaces it.
    """

    def __init__(self, name: str) -> None:
        self.__name = name

    def __repr__(self) -> str:
        return f"<{self.__name}>"

    def __getattr__(self, attribute: str) -> NoReturn:
        raise AttributeError(
            f"{self.__name} exists only while an async test that requests it is running: "
            f"{attribute} cannot be used in a fixture"
        )


# Session scope is possible because they hold nothing. Each run, and each example of Hypothesis, has
# its own cluster.
@pytest.fixture(scope="session")
def simulated_cluster() -> Any:
    """The ``flowactor.testing.SimulatedCluster``, which runs the app of the fixture
    ``flowactor_app``.
    """
    return _OnlyInTheTest("simulated_cluster")


@pytest.fixture(scope="session")
def simulated_client() -> Any:
    """A ``flowactor.Client`` of the simulated cluster, which can use any node."""
    return _OnlyInTheTest("simulated_client")


@pytest.fixture(scope="session")
def simulated_world() -> Any:
    """The world outside of the simulated cluster, with the ledgers that steps write to."""
    return _OnlyInTheTest("simulated_world")


@pytest.fixture(scope="session")
def flowactor_app() -> NoReturn:
    """The app that ``flowactor_client`` and simulated clusters run. Override this fixture."""
    pytest.fail(
        "define a fixture flowactor_app that returns the flowactor.App to be tested",
        pytrace=False,
    )


@pytest.fixture
def flowactor_clock() -> Iterator[Any]:
    """The clock of ``flowactor.testing.skipping_time``. The app's node gets a temporary data
    directory, and ``await flowactor_clock.skip(days=3)`` fires its timers.
    """
    from flowactor.testing import skipping_time

    with skipping_time() as clock:
        yield clock


@pytest.fixture
def flowactor_client(
    request: pytest.FixtureRequest,
    flowactor_app: Any,
    flowactor_clock: Any,  # noqa: ARG001  # it gives the node a temporary directory
) -> Iterator[Any]:
    """A client of a temporary node that runs the app of the fixture ``flowactor_app``. An async
    test gets a ``flowactor.Client``, and any other test a ``flowactor.sync.Client``.
    """
    import inspect

    from flowactor.node_config import NodeConfig
    from flowactor.sync.node import Node

    is_async = inspect.iscoroutinefunction(inspect.unwrap(request.function))
    with Node(flowactor_app, NodeConfig(data="test", listen="127.0.0.1:0", bootstrap=True)) as node:
        yield node._node.client if is_async else node.client  # noqa: SLF001  # its async half


@pytest.fixture
def flowactor_tasks_at_once() -> Iterator[None]:
    """Execute each task inside its ``enqueue``, as in ``flowactor.testing.run_tasks_at_once``."""
    from flowactor.testing import run_tasks_at_once

    with run_tasks_at_once():
        yield


@pytest.fixture
def flowactor_recorded_tasks() -> Iterator[list[tuple[Any, dict[str, Any]]]]:
    """The tasks that the test has enqueued, as in ``flowactor.testing.record_tasks``. None runs."""
    from flowactor.testing import record_tasks

    with record_tasks() as recorded:
        yield recorded


def pytest_itemcollected(item: pytest.Item) -> None:
    """Add the fixture ``flowactor_app`` to every simulated test. Set up ``flowactor_clock`` before
    all other fixtures, because one of them may start the node.
    """
    if not isinstance(item, pytest.Function):
        return
    if _is_simulated(item) and APP not in item.fixturenames:
        item.fixturenames.append(APP)
    if CLOCK in item.fixturenames:
        item.fixturenames.remove(CLOCK)
        item.fixturenames.insert(0, CLOCK)


@pytest.hookimpl(hookwrapper=True, tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, None]:
    """Save the original test function before other plugins wrap it."""
    __tracebackhide__ = True
    if not (isinstance(item, pytest.Function) and _is_simulated(item)):
        yield
        return
    from flowactor.testing.plugin import SimulatedItem

    with SimulatedItem(item) as prepared:
        setattr(item, _PREPARED, prepared)
        yield


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run a simulated test. Returning True keeps pytest from calling the test itself."""
    __tracebackhide__ = True
    prepared: SimulatedItem | None = getattr(pyfuncitem, _PREPARED, None)
    if prepared is None:
        return None
    prepared.play()
    return True


def _is_simulated(item: pytest.Function) -> bool:
    if item.get_closest_marker("simulated") is not None:
        return True
    return not FIXTURES.isdisjoint(item.fixturenames)
