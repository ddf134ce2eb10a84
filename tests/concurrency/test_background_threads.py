"""After an unexpected error, each background thread recovers, releases whatever waits for it, or
fails its node. The threads of ``concurrency/gil`` have tests of their own.
"""

import ast
import asyncio
import gc
import os
import re
import signal
import socket
import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager
from contextvars import Context
from pathlib import Path
from queue import SimpleQueue
from unittest import mock

import pytest
import trio

import flowactor as fa
from flowactor._support import silent_sockets
from flowactor._support.stack_frames import current_frames, user_line
from flowactor.backups import blob_collection
from flowactor.blobs import transfers
from flowactor.cli import garbage
from flowactor.cli.background_output import BackgroundFile
from flowactor.cli.cores import supervisor
from flowactor.cluster.user_code.threads import CodeThreads
from flowactor.concurrency import Promise
from flowactor.concurrency.bridge.own_thread import OwnThread
from flowactor.ext import lost_attempts
from flowactor.observability import background
from flowactor.observability.events import StepBlocked
from flowactor.orms.django import spares as spare_connections
from flowactor.simulation.real_steps.bodies import RealBody
from flowactor.simulation.real_steps.loops import real_loop
from flowactor.simulation.run import simulate
from flowactor.steps import block_watch, outcomes, threads
from flowactor.steps.external import ExternalExecutor
from flowactor.steps.loop_threads import LoopThread
from flowactor.steps.shared_loop import LoopOfProcess
from flowactor.storage.workers import ThreadWorker
from flowactor.stores.memory import MemoryStore
from flowactor.stores.objects import ObjectStore
from flowactor.testing.crashes.trial import Trial
from flowactor.testing.crashes.watchdog import Watchdog as CrashWatchdog
from tests.simulation.real_steps.scenarios import scenario_of
from tests.waiting import until

pytestmark = pytest.mark.processes

PACKAGE = Path(fa.__file__).parent
PATIENCE = 30
STARTERS = {"Thread", "Timer", "start_thread_soon", "start_new_thread", "ThreadPoolExecutor"}
COVERED = Counter()
"""For each module, how many of its threads have a test."""
RETRY = fa.RetryPolicy(initial_interval=0.01)


class Bug(Exception):
    pass


def covers(module):
    COVERED[module] += 1
    return lambda test: test


def threads_started(source):
    """Count the calls and subclasses that start threads. A ``with`` block waits for its pool."""
    if not any(name in source for name in STARTERS):
        return 0
    nodes = list(ast.walk(ast.parse(source)))
    names = STARTERS | {x.asname for x in nodes if isinstance(x, ast.alias) and x.name in STARTERS}
    awaited = [x.context_expr for x in nodes if isinstance(x, ast.withitem)]
    used = [x.func for x in nodes if isinstance(x, ast.Call) and x not in awaited]
    used += [base for x in nodes if isinstance(x, ast.ClassDef) for base in x.bases]
    return sum(ast.unparse(each).rpartition(".")[2] in names for each in used)


def test_each_thread_has_a_test():
    """Whoever adds a thread must add a test with ``@covers`` to this file."""
    sources = {x.relative_to(PACKAGE).as_posix(): x.read_text() for x in PACKAGE.rglob("*.py")}
    found = {
        name: threads_started(source)
        for name, source in sources.items()
        if not name.startswith("concurrency/gil/")
        and re.search(r"Thread\b|threading|_thread|ThreadPool", source)
    }
    assert +Counter(found) == COVERED


@pytest.mark.parametrize(
    ("source", "count"),
    [
        ("threading.Thread(target=f).start(); Timer(1, f)", 2),
        ("from threading import Thread as T\nT()", 1),
        ("class Mine(threading.Thread): ...", 1),
        ("pool = ThreadPoolExecutor()", 1),
        ("with ThreadPoolExecutor() as pool: ...", 0),
        ("thread: Thread = OwnThread(f)", 0),
    ],
)
def test_threads_are_found(source, count):
    """The check knows each way to start a thread."""
    assert threads_started(source) == count


@pytest.fixture
def fail_once(monkeypatch):
    """Makes the next call of a function in another thread raise. Returns an event for that."""

    def install(owner, name):
        original, has_failed = getattr(owner, name), threading.Event()

        def failing(*args, **kwargs):
            if not has_failed.is_set() and threading.current_thread() != threading.main_thread():
                has_failed.set()
                raise Bug("unexpected")
            return original(*args, **kwargs)

        monkeypatch.setattr(owner, name, failing)
        return has_failed

    return install


# -- threads of a node ----------------------------------------------------------------------------

UNBLOCK = threading.Event()


@fa.step(retry=RETRY)
def plain() -> str:
    if fa.step_info().attempt == 1:
        raise ValueError("the first attempt fails")
    return "done"


@fa.step(retry=RETRY, loop="trio")
async def in_trio() -> str:
    return "done"


@fa.step(retry=RETRY, loop="asyncio")
async def in_asyncio() -> str:
    return "done"


@fa.step(retry=RETRY, on="pool")
def on_executor() -> str:
    return "done"


@fa.step
async def blocking() -> str:
    UNBLOCK.wait(2)
    return "done"


@fa.workflow
async def call(name: str) -> str:
    return await globals()[name]()


@contextmanager
def embedded(folder, **options):
    app = fa.App([call], executors={"pool": lambda: ThreadPoolExecutor(1)})
    config = fa.NodeConfig(data=folder, listen="127.0.0.1:0", bootstrap=True, **options)
    with fa.sync.Node(app, config) as node:
        yield node.client


def run(client, step):
    return client.start(call, step.__name__).result(PATIENCE)


@covers("steps/threads.py")
def test_the_thread_of_a_step_reports_an_outcome(tmp_path, fail_once):
    """A step whose error cannot be encoded is retried."""
    has_failed = fail_once(outcomes, "with_retry_delay")
    with embedded(tmp_path) as client:
        assert run(client, plain) == "done"
    assert has_failed.is_set()


def test_the_thread_of_a_step_releases_its_attempt_after_a_bug(tmp_path, fail_once):
    """Nothing else would settle the attempt, so the step would never run again."""
    has_failed = fail_once(threads, "_perform")
    with embedded(tmp_path) as client:
        assert run(client, plain) == "done"
    assert has_failed.is_set()


@covers("steps/loop_threads.py")
@pytest.mark.long
@pytest.mark.parametrize("step", [in_trio, in_asyncio])
def test_an_event_loop_of_steps_releases_its_attempts(tmp_path, fail_once, step):
    """They fail, and are retried."""
    with embedded(tmp_path) as client:
        has_failed = fail_once(LoopThread, "_end")
        assert run(client, step) == "done"
    assert has_failed.is_set()


@covers("steps/external.py")
@pytest.mark.parametrize("method", ["_submit", "_ready", "_done", "_settle"])
def test_the_thread_of_an_executor_recovers(tmp_path, fail_once, method):
    """Its attempts fail, and are retried on a new executor."""
    has_failed = fail_once(ExternalExecutor, method)
    with embedded(tmp_path) as client:
        assert run(client, on_executor) == "done"
    assert has_failed.is_set()


@covers("orms/django/spares.py")
def test_the_watch_of_spare_connections_closes_the_others(monkeypatch):
    """A driver's error must not leave the remaining sessions open."""
    monkeypatch.setattr(spare_connections, "CONNECTIONS_IDLE_SECONDS", 0.01)
    sessions = [mock.Mock(has_expired=True, idle_since=0) for _ in range(2)]
    sessions[0].driver.close.side_effect = Bug
    spares = spare_connections.Spares()
    for each in sessions:
        spares.add(each)
    until(lambda: sessions[1].driver.close.called)
    assert not spares.idle


@covers("steps/block_watch.py")
@pytest.mark.long
def test_the_watch_of_blocked_loops_recovers(tmp_path, fail_once, caplog):
    """It logs its error, and still finds the step that blocks."""
    fail_once(block_watch, "user_line")
    events = SimpleQueue()
    with embedded(tmp_path, on_event=events.put) as client:
        assert run(client, blocking) == "done"
        while not isinstance(events.get(timeout=PATIENCE), StepBlocked):
            pass
    assert "unexpected error in the thread 'flowactor step watch'" in caplog.text


@covers("cluster/user_code/threads.py")
def test_the_thread_of_workflow_code_fails_the_node(tmp_path, fail_once):
    """The caller does not wait forever, and the run continues after a restart."""

    def fail():
        with embedded(tmp_path) as client:
            fail_once(CodeThreads, "_drain")
            client.start(call, "in_trio", id="run").result(PATIENCE)

    with pytest.raises(Exception, match="the thread that runs workflow code failed: Bug"):
        fail()
    with embedded(tmp_path) as client:
        assert client.start(call, "in_trio", id="run").result(PATIENCE) == "done"


@covers("storage/workers.py")
async def test_a_worker_of_the_storage_fails_its_jobs(fail_once):
    """Jobs that wait and later jobs all get the error, so no write is taken for done."""
    worker, results = ThreadWorker("disk"), [Promise() for _ in range(4)]
    worker.submit(lambda: 1, results[0].set)
    assert await results[0].wait() == 1
    fail_once(ThreadWorker, "_perform")
    worker.submit(lambda: 2, results[1].set)
    worker.submit(lambda: 3, results[2].set)
    await results[2].wait()
    worker.submit(lambda: 4, results[3].set)
    assert [type(await each.wait()) for each in results[1:]] == [Bug] * 3
    worker.close()


@covers("concurrency/bridge/own_thread.py")
def test_the_thread_of_a_node_or_client_passes_its_error_on():
    """All who wait for it to start or to end are released."""

    @asynccontextmanager
    async def broken():
        raise Bug
        yield

    thread = OwnThread(broken, "broken")
    assert thread.opened.wait_blocking(PATIENCE)
    assert thread.ended.is_set
    with pytest.raises(Bug):
        thread.check()


@pytest.mark.long
def test_callers_are_released_if_trio_itself_crashes(tmp_path):
    """Trio then runs no cleanup. Its tasks stay behind, so this needs a process of its own."""
    program = f"""
import os, flowactor as fa
from flowactor.concurrency.system_clock import SteadyClock
config = fa.NodeConfig(data={str(tmp_path)!r}, listen="127.0.0.1:0", bootstrap=True)
node = fa.sync.Node(fa.App([]), config).start()
SteadyClock.deadline_to_sleep_time = None
try:
    for _ in range(1000):
        node.client.status()
except fa.CallerError:
    os._exit(7)
"""
    assert exit_code_of(program) == 7


@covers("observability/background.py")
def test_the_thread_of_logs_and_spans_recovers(fail_once):
    """No item is lost."""
    has_failed, handled = fail_once(background, "Enrolled"), SimpleQueue()
    queue = background.BackgroundQueue("items", handled.put, print)
    queue.put(1)
    queue.put(2)
    assert [handled.get(timeout=PATIENCE), handled.get(timeout=PATIENCE)] == [1, 2]
    assert has_failed.is_set()
    queue.close()


# -- stores ---------------------------------------------------------------------------------------


class SlowStore(MemoryStore):
    blocks = True


@covers("backups/blob_collection.py")
def test_a_backup_keeps_announcing_itself(monkeypatch, fail_once):
    """Otherwise another backup would delete the blobs that it needs."""
    monkeypatch.setattr(blob_collection, "RENEW_SECONDS", 0.01)
    store, renewed = SlowStore(), threading.Event()
    has_failed = fail_once(store, "put")
    announcement = blob_collection.Announcement(store, "token")
    announcement.publish()
    assert has_failed.wait(PATIENCE)
    store.put = lambda *_: renewed.set()
    assert renewed.wait(PATIENCE)
    announcement.withdraw()


@covers("blobs/transfers.py")
def test_the_writer_of_a_blob_gets_the_error(fail_once):
    """It does not wait for room in the queue of chunks."""
    store = SlowStore()
    fail_once(store, "put")
    upload = transfers.Upload(store, transfers.ContentKind.BYTES, lambda size: "ab" * size)
    with pytest.raises(Bug):
        upload.write(memoryview(bytes(transfers.CHUNK_BYTES * (transfers.QUEUED_CHUNKS_MAX + 2))))


@covers("stores/objects.py")
def test_the_caller_of_an_upload_gets_the_error(fail_once):
    """It does not wait for the upload."""
    store = ObjectStore("s3", "bucket", "", {"endpoint": "http://127.0.0.1:1"})
    fail_once(store, "_call")
    with pytest.raises(Bug):
        store._upload("key", print, 1 << 30)


# -- databases ------------------------------------------------------------------------------------


@covers("_support/silent_sockets.py")
def test_the_timer_of_silent_sockets_recovers(fail_once):
    """Otherwise a driver would wait forever on each connection that goes silent later."""
    has_failed = fail_once(silent_sockets.DriverSocket, "tick")
    ours, server = socket.socketpair()
    ours.settimeout(PATIENCE)
    with ours, server, silent_sockets.DriverSocket(ours, 0):
        assert ours.recv(1) == b""
    assert has_failed.is_set()


@covers("ext/lost_attempts.py")
def test_the_watcher_of_once_steps_recovers(monkeypatch, fail_once):
    """Otherwise a retry would take the living attempts of this process for lost."""
    monkeypatch.setattr(lost_attempts, "LOOK_SECONDS", 0.01)
    has_failed, has_looked = fail_once(lost_attempts, "sleep"), threading.Event()
    watcher, attempt = lost_attempts._Watcher(), object()
    watcher.add(attempt, lambda _: has_looked.set())
    assert has_looked.wait(PATIENCE)
    assert has_failed.is_set()
    watcher.remove(attempt)


# -- the command line -----------------------------------------------------------------------------


@covers("cli/background_output.py")
def test_the_thread_of_the_output_recovers(fail_once):
    """Later lines are written."""
    reader, writer = os.pipe()
    file = BackgroundFile(writer)
    has_failed = fail_once(file, "_write_all")
    file.write(b"first\n")
    assert has_failed.wait(PATIENCE)
    file.write(b"second\n")
    file.drain(PATIENCE)
    os.close(writer)
    with os.fdopen(reader, "rb") as lines:
        assert lines.read() == b"second\n"


def exit_code_of(program, **options):
    program += "\nimport threading; threading.Event().wait()"
    command = [sys.executable, "-c", program]
    return subprocess.run(command, check=False, timeout=PATIENCE, **options).returncode


@covers("cli/forced_end.py")
@pytest.mark.long
@pytest.mark.parametrize(
    "fault",
    [
        "os.close(2)",
        (
            "r, w = os.pipe(); os.set_blocking(w, False); os.write(w, bytes(2**24));"
            " os.set_blocking(w, True); os.dup2(w, 2)"
        ),
        "old = ForcedEnd._exit; ForcedEnd._exit = lambda *_: setattr(ForcedEnd, '_exit', old) + 1",
    ],
    ids=["closed stderr", "full stderr", "bug"],
)
def test_a_forced_end_happens(fault):
    """The process ends in time, even if the reason cannot be printed."""
    program = f"import os; from flowactor.cli.forced_end import ForcedEnd; {fault}\n"
    assert exit_code_of(program + "ForcedEnd().within(0.1, 7, 'late')") == 7


FIRST_READ_FAILS = """
import socket
real = socket.socket.recv
socket.socket.recv = lambda *_: setattr(socket.socket, "recv", real) + 1
"""


@covers("cli/cores/process.py")
@pytest.mark.long
def test_a_process_of_a_core_ends_with_its_supervisor():
    """It does not keep its port and its directory."""
    program = """
from flowactor.cli.cores.process import Supervised
link = socket.socketpair()[0].detach()
Supervised(dict(supervisor=1, index=0, count=1, listen="", link=link, table=0, causes=0))
"""
    assert exit_code_of(FIRST_READ_FAILS + program) == -signal.SIGKILL


@covers("cli/cores/supervisor.py")
def test_the_output_of_the_supervisor_continues(fail_once):
    """Only the lines that were being written are lost."""
    reading, writing = os.pipe()
    has_failed, output = fail_once(os, "write"), supervisor.LineWriter(writing, as_json=False)
    output.write(b"lost\n")
    assert has_failed.wait(PATIENCE)
    output.write(b"kept\n")
    assert os.read(reading, 100) == b"kept\n"
    os.close(reading)
    os.close(writing)


@covers("cli/dev/child.py")
@pytest.mark.long
def test_the_node_of_dev_ends_with_its_supervisor(tmp_path):
    """It does not keep its port and its directory."""
    (tmp_path / "stuck.py").write_text("import threading; threading.Event().wait()")
    link, other = socket.socketpair()
    other.close()
    program = f"""
from flowactor.cli.dev import child
child.run_node = lambda prepare, *_: prepare()
child.main.callback({link.fileno()}, "stuck.py", None, "", "", "info", (), None, False)
"""
    with link:
        options = {"cwd": tmp_path, "pass_fds": [link.fileno()], "start_new_session": True}
        assert exit_code_of(FIRST_READ_FAILS + program, **options) == -signal.SIGTERM


# -- tools for tests ------------------------------------------------------------------------------


@covers("simulation/real_steps/loops.py")
@pytest.mark.parametrize("kind", ["trio", "asyncio"])
def test_a_loop_of_real_steps_survives_or_is_replaced(kind):
    """A task that crashes the loop does not break later simulations."""

    async def crash():
        raise SystemExit

    async def answer():
        return 42

    async def start_crash():
        loop.start(crash, Context())
        if kind == "trio":
            await trio.sleep_forever()

    loop = real_loop(kind)
    loop.submit(start_crash).exception(PATIENCE)
    for thread in threading.enumerate():
        if kind == "trio" and thread.ident == loop.thread:
            thread.join(PATIENCE)
    assert real_loop(kind).submit(answer).result(PATIENCE) == 42


@covers("simulation/real_steps/bodies.py")
def test_the_thread_of_a_real_step_fails_the_simulation(fail_once):
    """The simulation does not wait for the step's outcome."""
    fail_once(RealBody, "_run_plain")
    outcome = simulate(scenario_of(plain))
    assert "Bug" in repr(outcome.failure)


@covers("testing/crashes/watchdog.py")
def test_the_watchdog_of_a_crash_test_tries_every_client(fail_once):
    """The test may be waiting for the second client."""
    asked = []

    def select(status):
        asked.append(status)
        raise Bug

    trial = Trial()
    trial.clients.update({mock.Mock(select=select): None for _ in range(2)})
    trial.is_on_node = True
    fail_once(CrashWatchdog, "_watch")
    with CrashWatchdog(trial, -10).watching():
        until(lambda: trial.stuck)
    assert len(asked) == 2


# -- frames of running threads --------------------------------------------------------------------


def test_the_line_of_a_running_thread_can_always_be_read():
    """Its frames come and go meanwhile, and generated code may have no module name."""
    scope, stop = {"__name__": None}, []
    source = "def deep(n):\n  yield from deep(n - 1) if n else [0]\nwhile not stop: [*deep(20)]"
    thread = threading.Thread(target=exec, args=(source, scope | {"stop": stop}))
    interval, thresholds = sys.getswitchinterval(), gc.get_threshold()
    sys.setswitchinterval(1e-6)
    gc.set_threshold(1)
    thread.start()
    try:
        lines = {user_line(current_frames()[thread.ident]) for _ in range(300)}
    finally:
        stop.append(True)
        thread.join()
        sys.setswitchinterval(interval)
        gc.set_threshold(*thresholds)
    assert all(re.fullmatch(r".+:\d+", line) for line in lines)
    assert gc.isenabled()


@covers("cli/garbage.py")
def test_the_watch_on_garbage_continues(monkeypatch):
    """It measures the process again after an error."""
    calls, measure = [], garbage.GrowthCollector

    def fail_at_first():
        calls.append(None)
        if len(calls) == 1:
            raise Bug
        return measure()

    monkeypatch.setattr(garbage, "GrowthCollector", fail_at_first)
    monkeypatch.setattr(garbage, "THRESHOLDS", gc.get_threshold())
    with garbage.managed_garbage_collector():
        until(lambda: len(calls) > 1)


@covers("steps/shared_loop.py")
def test_the_loop_of_a_pool_process_outlives_its_coroutines(monkeypatch):
    """They may stop it or exit in it. It is the same loop for the next step."""
    monkeypatch.setattr(asyncio, "set_event_loop", lambda _: None)
    shared = LoopOfProcess()
    with shared.running() as loop:
        for trouble in (loop.stop, sys.exit):
            loop.call_soon_threadsafe(trouble)
            answer = asyncio.run_coroutine_threadsafe(asyncio.sleep(0.01, "alive"), loop)
            assert answer.result(PATIENCE) == "alive"
    with shared.running() as again:
        assert again is loop
    loop.close()
