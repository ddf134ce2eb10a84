"""The sandbox: functions that leave the simulation raise in user code. Time is virtual here, as
under MockClock.
"""

import builtins
import importlib
import io
import logging
import os
import random
import secrets
import socket
import subprocess
import sys
import threading
import time
import uuid
from contextlib import suppress
from pathlib import Path
from types import ModuleType, SimpleNamespace

import pytest
import trio

from flowactor.simulation.failure import SimulationEscape
from flowactor.simulation.runtime.running import simulate

WAYS_OUT = {
    "time.time": (time, "time"),
    "time.monotonic_ns": (time, "monotonic_ns"),
    "time.sleep": (time, "sleep", 0),
    "os.urandom": (os, "urandom", 4),
    "secrets.token_hex": (secrets, "token_hex", 4),
    "random.SystemRandom": (secrets, "choice", "ab"),
    "uuid.uuid4": (uuid, "uuid4"),
    "random.random": (random, "random"),
    "random.choice": (random, "choice", "ab"),
    "socket.socket": (socket, "socket"),
    "open": (builtins, "open", os.devnull),
    "io.open": (Path(os.devnull), "read_bytes"),
    "threading.Thread.start": (threading.Timer(0, print), "start"),
    "subprocess.Popen": (subprocess, "run", [sys.executable, "--version"]),
}


@pytest.mark.parametrize("name", WAYS_OUT)
def test_a_way_out_is_closed_and_names_the_line(name):
    """The error names the user's file and line, the function, and the remedy."""
    owner, function, *arguments = WAYS_OUT[name]

    async def main(_):
        await trio.sleep(1)
        getattr(owner, function)(*arguments)

    with pytest.raises(SimulationEscape) as caught:
        simulate(main, seed=1)
    text = str(caught.value)
    assert text.startswith(f"{__file__}:{main.__code__.co_firstlineno + 2} calls {name}")
    assert "Write instead: " in text


def test_a_thread_of_trio_is_a_way_out_too():
    """``trio.to_thread`` is forbidden, because virtual time would pass while a real thread
    works. That also holds if Trio has an idle thread, and so need not start one.
    """
    trio.run(trio.to_thread.run_sync, int)

    async def main(_):
        await trio.to_thread.run_sync(lambda: None)

    with pytest.raises(SimulationEscape, match=r"test_refused_calls\.py:\d+ calls trio\.to_thread"):
        simulate(main, seed=1)


def test_a_library_that_leaves_the_simulation_is_named():
    """The user calls an HTTP client, not the clock that the client reads for its cookies."""
    library = {"__name__": "shopclient.cookies", "time": time}
    code = compile("def get(): return time.time()", "site-packages/shopclient/cookies.py", "exec")
    exec(code, library)

    async def main(_):
        library["get"]()

    with pytest.raises(SimulationEscape, match=r"calls shopclient, which calls time\.time"):
        simulate(main, seed=1)


def test_swallowing_the_error_does_not_help():
    """An escape fails the run, even if the code swallows the exception."""

    async def main(_):
        with suppress(SimulationEscape):
            time.time()
        await trio.sleep_forever()

    with pytest.raises(SimulationEscape, match=r"calls time\.time"):
        simulate(main, seed=1)


def test_reading_code_and_logging_are_allowed(caplog):
    """Imports, tracebacks and log lines may use the clock and files."""

    async def main(_):
        logging.getLogger("test").warning("at %s", "work")
        await trio.lowlevel.checkpoint()
        return "done"

    assert simulate(main, seed=1) == "done"
    assert "at work" in caplog.text


@pytest.mark.long
def test_chance_that_got_away_is_repeatable():
    """Random functions imported by name before the run are not refused, but are reproducible."""
    drawn = random.random

    async def main(_):
        await trio.lowlevel.checkpoint()
        return drawn()

    assert simulate(main, seed=5) == simulate(main, seed=5) != simulate(main, seed=6)


class SharedGenerator:
    """A fake ``numpy.random.RandomState``, whose methods are also functions of the module."""

    def __init__(self):
        self.random = random.Random(0)

    def seed(self, seed):
        self.random.seed(seed)

    def get_state(self):
        return self.random.getstate()

    def set_state(self, state):
        self.random.setstate(state)

    def rand(self):
        return self.random.random()


@pytest.fixture
def numpy_random(monkeypatch):
    """``numpy.random``, or a module of the same shape if NumPy is not installed."""
    try:
        return importlib.import_module("numpy.random")
    except ModuleNotFoundError:
        shared, module = SharedGenerator(), ModuleType("numpy.random")
        for name in ("rand", "get_state", "set_state"):
            setattr(module, name, getattr(shared, name))
        module.seed = lambda seed=None: shared.seed(seed)
        module.mtrand = SimpleNamespace(_rand=shared)
        monkeypatch.setitem(sys.modules, "numpy", ModuleType("numpy"))
        monkeypatch.setitem(sys.modules, "numpy.random", module)
        return module


@pytest.mark.parametrize("name", ["rand", "seed"])
def test_the_shared_chance_of_numpy_is_refused(name, numpy_random):
    """NumPy's shared generator is refused like that of ``random``, with a remedy."""

    async def main(_):
        await trio.lowlevel.checkpoint()
        getattr(numpy_random, name)()

    line = main.__code__.co_firstlineno + 2
    with pytest.raises(SimulationEscape) as caught:
        simulate(main, seed=1)
    assert str(caught.value).startswith(f"{__file__}:{line} calls numpy.random.{name},")
    assert "numpy.random.default_rng(seed)" in str(caught.value)


@pytest.mark.long
def test_the_shared_chance_of_numpy_is_repeatable_and_put_back(numpy_random):
    """NumPy functions imported by name are reproducible, and the generator's state is restored
    after the run.
    """
    drawn, state = numpy_random.rand, numpy_random.get_state()
    expected = drawn()
    numpy_random.set_state(state)

    async def main(_):
        await trio.lowlevel.checkpoint()
        return drawn()

    assert simulate(main, seed=5) == simulate(main, seed=5) != simulate(main, seed=6)
    assert numpy_random.rand() == expected


@pytest.mark.long
def test_other_threads_are_left_alone():
    """Threads outside of the simulation are not restricted."""
    entered, leave, found = threading.Event(), threading.Event(), []

    def work():
        entered.wait()
        found.append(time.time())
        leave.set()

    thread = threading.Thread(target=work)
    thread.start()

    async def main(_):
        await trio.lowlevel.checkpoint()
        entered.set()
        leave.wait()

    simulate(main, seed=1)
    thread.join()
    assert found[0] > 0


def test_everything_is_open_again_afterwards():
    """After a run all functions are restored, and the generator of ``random`` continues where it
    was.
    """
    before = (time.time, os.urandom, builtins.open, io.open, threading.Thread.start, random.random)
    state = random.getstate()

    async def main(_):
        await trio.lowlevel.checkpoint()

    simulate(main, seed=1)
    after = (time.time, os.urandom, builtins.open, io.open, threading.Thread.start, random.random)
    assert after == before
    assert random.getstate() == state
