"""A node works under monitoring tools, and leaves its process as it found it."""

import copy
import cProfile
import logging
import os
import pickle
import pstats
import re
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import flowactor as fa
from flowactor.cli.cores.process import supervise_if_needed
from flowactor.cli.hash_seed import fix_hash_seed
from flowactor.limits import LEVEL
from flowactor.machine.events import RunStarted
from flowactor.observability.event_log import EventLog
from flowactor.observability.events import NodeStopped
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Scenario, Start
from flowactor.workflow import Interpreter, definition_of
from flowactor.workflow.guards import nondeterminism
from tests.workflow.driver import START_NS, Driver

pytestmark = pytest.mark.processes


def run_program(folder, text):
    (folder / "program.py").write_text(text)
    command = [sys.executable, "program.py"]
    done = subprocess.run(
        command, cwd=folder, capture_output=True, text=True, timeout=100, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


# -- what a node changes --------------------------------------------------------------------------

BEFORE_AND_AFTER = """
import asyncio, builtins, gc, logging, os, random, resource, signal, socket, sys, threading, time
import warnings
from glob import glob
import flowactor as fa
from flowactor._support.lazy_names import import_everything

@fa.step
def compute() -> int:
    return sum(range(200_000))

@fa.step(loop="trio")
async def in_trio() -> None:
    fa.logger.info("a line")

@fa.step(loop="asyncio")
async def in_asyncio() -> None:
    pass

@fa.workflow
async def work() -> None:
    await fa.gather(in_trio(), in_asyncio(), *(compute() for _ in range(40)))

@fa.workflow
async def stubborn() -> None:
    while True:
        try:
            await fa.sleep(1000)
        except BaseException:
            pass

def state():
    loggers = [logging.root, *logging.root.manager.loggerDict.values()]
    monitoring = getattr(sys, "monitoring", None)
    return {
        "hooks": (sys.gettrace(), sys.getprofile(), threading.gettrace(), threading.getprofile()),
        "monitoring": monitoring and [monitoring.get_tool(number) for number in range(6)],
        "gc": (gc.isenabled(), gc.get_threshold(), gc.get_freeze_count(), [*gc.callbacks]),
        "signals": [signal.getsignal(number) for number in signal.valid_signals()],
        "signal mask": signal.pthread_sigmask(signal.SIG_BLOCK, []),
        "wake-up file": signal.set_wakeup_fd(-1),
        "limits": (sys.getrecursionlimit(), resource.getrlimit(resource.RLIMIT_NOFILE)),
        "switch interval": sys.getswitchinterval(),
        "stack size": threading.stack_size(),
        "environment": (dict(os.environ), os.getcwd(), os.umask(0o22), os.nice(0)),
        "imports": ([*sys.path], [*sys.meta_path]),
        "warnings": [*warnings.filters],
        "random": hash(random.getstate()),
        "socket timeout": socket.getdefaulttimeout(),
        "generator hooks": sys.get_asyncgen_hooks(),
        "logging": {
            each.name: settings
            for each in loggers
            if isinstance(each, logging.Logger)
            if any(settings := (each.level, [*each.handlers], [*each.filters], not each.propagate))
        },
        "functions": {
            f"{module.__name__}.{name}": value
            for module in (asyncio, builtins, logging, os, socket, sys, threading, time)
            for name, value in vars(module).items()
            if callable(value) or name.startswith("std")
        }.items(),
        "files": sorted(x for x in map(os.path.realpath, glob("/dev/fd/*")) if "/task/" not in x),
        # Trio keeps its idle threads for ten seconds.
        "threads": [x.name for x in threading.enumerate() if not x.name.startswith("Trio thread")],
    }

def differences():
    return {name: (before[name], now) for name, now in state().items() if now != before[name]}

os.umask(0o22)
import_everything()
before = state()
config = fa.NodeConfig(data="data", listen="127.0.0.1:0", bootstrap=True)
with fa.sync.Node(fa.App([work, stubborn]), config) as node:
    node.client.start(stubborn)
    node.client.execute(work)
del node
for _ in range(100):  # some threads end a moment later
    if differences():
        gc.collect()
        time.sleep(0.1)
for name, (old, new) in differences().items():
    print(name, "|", new ^ old if name == "functions" else (old, new))
"""


@pytest.mark.long
def test_a_node_that_stops_restores_its_process(tmp_path):
    """The settings, hooks, threads and open files of the process are the same as before."""
    assert run_program(tmp_path, BEFORE_AND_AFTER) == ""


# -- monitoring tools -----------------------------------------------------------------------------

UNDER_A_LOCK_PROFILER = """
import threading
real = threading.RLock

class Profiled:
    def __init__(self): self.lock = real()
    def __getattr__(self, name): return getattr(self.lock, name)
    def __enter__(self): return self.lock.__enter__()
    def __exit__(self, *error): return self.lock.__exit__(*error)

threading.RLock = Profiled
import flowactor as fa

@fa.step(loop="trio")
async def answer() -> int:
    return 42

config = fa.NodeConfig(data="data", listen="127.0.0.1:0", bootstrap=True)
with fa.sync.Node(fa.App([answer]), config) as node, fa.sync.connect(node.address) as client:
    print(client.execute(answer.run))
"""


@pytest.mark.long
def test_nodes_and_clients_work_with_wrapped_locks(tmp_path):
    """Datadog's profiler wraps them like this, and plain ``trio.run`` then fails."""
    assert run_program(tmp_path, UNDER_A_LOCK_PROFILER) == "42\n"


def test_every_event_loop_is_started_by_run_trio():
    """Otherwise it would fail under a lock profiler."""
    files = Path(fa.__file__).parent.rglob("*.py")
    call = re.compile(r"(?<![`\w])trio\.run\(")
    assert [path.name for path in files if call.search(path.read_text())] == ["trio_runs.py"]


class OwnRecord(logging.LogRecord):
    pass


@pytest.mark.parametrize("factory", [logging.LogRecord, OwnRecord])
def test_log_records_export_only_plain_values(caplog, monkeypatch, factory):
    """OpenTelemetry warns of anything else. Filters and queues still get the event."""
    monkeypatch.setattr(logging, "_logRecordFactory", factory)
    caplog.set_level(logging.INFO, "flowactor")
    log, event = EventLog(), NodeStopped(1)
    log(event)
    log.close()
    (record,) = caplog.records
    assert {type(value) for value in vars(record).values()} <= {str, int, float, tuple, type(None)}
    for each in (record, copy.copy(record), pickle.loads(pickle.dumps(record))):
        assert isinstance(each, factory)
        assert (each.event, each.getMessage()) == (event, record.getMessage())


@fa.step
async def nothing() -> None:
    pass


@fa.workflow
async def reads_the_clock(does: bool) -> None:
    if does:
        time.time()
    await nothing()


def first_commands(workflow, argument, *, strict):
    """What the first activation of a run does, as a string."""
    definition = definition_of(workflow)
    interpreter = Interpreter(definition, Driver(reads_the_clock, False).info, strict=strict)
    interpreter.live = True
    started = RunStarted(definition.run.encode((argument,), {}), LEVEL)
    return repr(interpreter.activate(START_NS, [started]).commands)


def afterwards():
    pass


def test_cprofile_and_the_checks_of_tests_both_work():
    """Strict code and simulations still notice the clock, and the profiler continues."""
    scenario = Scenario(
        app=fa.App([reads_the_clock]),
        nodes=1,
        seconds=1.0,
        acts=(Start(0.0, "reads_the_clock", "run", (False,)),),
    )
    with cProfile.Profile() as profile:
        assert "FailRun" not in first_commands(reads_the_clock, False, strict=True)
        assert "calls time.time" in first_commands(reads_the_clock, True, strict=True)
        assert simulate(scenario).failure is None
        assert nondeterminism.is_nondeterministic(lambda: time.time())  # noqa: PLW0108
        afterwards()
    assert "afterwards" in {name for _, _, name in pstats.Stats(profile).stats}


def test_a_profiler_that_cannot_be_restored_stays(caplog, monkeypatch):
    """Memray's is such a profiler. The user learns that a check is missing."""
    monkeypatch.setattr(nondeterminism, "_REPORTED", set())
    before, profiler = sys.getprofile(), object()
    nondeterminism.replace_profiler(profiler, nondeterminism.watch)
    assert sys.getprofile() is before
    nondeterminism.restore_profiler(profiler)
    assert sys.getprofile() is before
    assert "a profiler (object) is active" in caplog.text


@pytest.mark.parametrize("module", ["pydevd", "memray.commands"])
def test_a_tool_around_the_command_is_not_started_again(monkeypatch, caplog, tmp_path, module):
    """The command continues and names the setting, or refuses to start further processes."""
    monkeypatch.setitem(sys.modules, module, sys)
    monkeypatch.setattr(os, "execve", lambda *_: pytest.fail("restarted"))
    fix_hash_seed({}, os.execve)
    assert "PYTHONHASHSEED=0" in caplog.text
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with pytest.raises(fa.ConfigurationError, match="--cores 1"):
        supervise_if_needed(config, 2, as_json=False)


# -- converters -----------------------------------------------------------------------------------


class Table:
    def __init__(self, work):
        self.work = work


def in_a_thread():
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int)


def in_a_file():
    tempfile.TemporaryFile().close()


def with_a_timestamp():
    time.time()


def convert(work):
    globals()[work]()
    return work


fa.register_converter(Table, encode=lambda x: convert(x.work), decode=lambda x: Table(convert(x)))


@fa.step
async def passed_on(table: Table) -> Table:
    return table


@fa.workflow
async def ingest(work: str) -> None:
    await passed_on(Table(work))


def failure_in_simulation(work):
    acts = (Start(0.0, "ingest", "run", (work,)),)
    return simulate(Scenario(app=fa.App([ingest]), nodes=1, seconds=1.0, acts=acts)).failure


@pytest.fixture
def unwatched(monkeypatch):
    monkeypatch.setattr(nondeterminism, "_REPORTED", set())
    monkeypatch.setattr(nondeterminism, "_LEFT", {})


@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize("work", ["in_a_thread", "in_a_file"])
def test_a_converter_may_use_threads_and_files(unwatched, caplog, work, strict):
    """It could not follow the advice to use a step."""
    assert "FailRun" not in first_commands(ingest, work, strict=strict)
    assert caplog.messages == []


@pytest.mark.parametrize("work", ["in_a_thread", "in_a_file"])
def test_a_simulation_lets_a_converter_use_threads_and_files(work):
    """They do not reach the simulated world."""
    assert failure_in_simulation(work) is None


@pytest.mark.parametrize("strict", [False, True])
def test_a_converter_that_reads_the_clock_gets_advice_for_converters(unwatched, caplog, strict):
    """Its result could differ in a replay."""
    first_commands(ingest, "with_a_timestamp", strict=strict)
    (message,) = caplog.messages
    assert "calls time.time. Make sure that this converter" in message
    assert "this converter" in failure_in_simulation("with_a_timestamp").message
