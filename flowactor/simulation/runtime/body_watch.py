"""Watches step bodies and workflow code for calls that leave the simulation, by whatever name.

``sandbox`` replaces functions in their modules. That misses methods of C types (``datetime.now``)
and names that were imported before (``from time import time``). So while workflow code or a step
body runs, and in all tasks that the body started, Python's profile hook checks every call to a C
function, and the audit hook is active. The same hook detects the use of connections that were
opened before the simulation (``open_connections``). The lifespan of the app is watched like a body.

The profile hook makes code several times slower. So it is off during the replay of an activation if
the run's owner has executed the same code under the hook. A replay that behaves differently is
still detected, because its commands are compared.

Suppose that a step calls ``datetime.now()``. The profile hook ``_Watch.look`` finds the function in
``_CURES``. The hook reports the escape to the simulation, and raises ``SimulationEscape`` in the
step.

``watch``, ``listen`` and ``rest`` are switches, and do not nest. A *task step* is Trio's term for
running a task until it next yields. The hooks are switched on and off around each task step of a
body, so that they do not see the engine's tasks.
"""

import os
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from importlib import import_module
from types import FrameType
from typing import Any, Final

import trio

from flowactor._support.stack_frames import top_package
from flowactor.simulation.failure import SimulationEscape
from flowactor.simulation.runtime.audit_hook import EARS
from flowactor.simulation.runtime.lifespans import opened_if_possible, outside_lifespans
from flowactor.simulation.runtime.open_connections import C_METHODS, PYTHON_ENTRIES, TARGETS, use_of
from flowactor.simulation.runtime.sandbox import (
    FILE,
    IN_BODY,
    MACHINE,
    PROCESS,
    RANDOMNESS,
    TIME,
    WAIT,
    Cure,
    escape,
    is_allowed,
)
from flowactor.simulation.runtime.stack_frames import user_behind
from flowactor.steps import InlineSteps
from flowactor.workflow import Interpreter, Lifespan, StepCall, WorkflowDefinition
from flowactor.workflow.guards.nondeterminism import (
    C_EVENTS,
    may_raise,
    name_of,
    replace_profiler,
    restore_profiler,
)

_NAMES: Final = {
    **dict.fromkeys(
        (
            "time.time",
            "time.time_ns",
            "time.monotonic",
            "time.monotonic_ns",
            "time.perf_counter",
            "time.perf_counter_ns",
            "time.process_time",
            "time.process_time_ns",
            "time.thread_time",
            "time.thread_time_ns",
            "time.clock_gettime",
            "time.clock_gettime_ns",
            "time.localtime",
            "time.gmtime",
            "datetime.datetime.now",
            "datetime.datetime.utcnow",
            "datetime.datetime.today",
            "datetime.date.today",
        ),
        TIME,
    ),
    "time.sleep": WAIT,
    **dict.fromkeys(("os.urandom", "random.random", "random.getrandbits"), RANDOMNESS),
    "io.open": FILE,
    **dict.fromkeys(
        (f"os.{name}" for name in ("stat", "lstat", "access", "getcwd", "getcwdb", "readlink")),
        FILE,
    ),
    **dict.fromkeys(("os.getpid", "os.getppid"), PROCESS),
    **dict.fromkeys(
        (f"os.{name}" for name in ("cpu_count", "getloadavg", "getlogin", "uname")), MACHINE
    ),
}


def _functions() -> Iterator[tuple[Any, Cure]]:
    """The functions of ``_NAMES`` that exist on this platform, as C function objects."""
    for path, cure in _NAMES.items():
        module, *names = path.split(".")
        found: Any = import_module(os.name if module == "os" else module)
        for name in names:
            found = getattr(found, name, None)
        if found is not None:
            yield found, cure


_CURES: Final = dict(_functions())
"""Keyed by the function objects, so that the profile hook needs no names."""


@contextmanager
def bodies_watched(on_escape: Callable[[SimulationEscape], None]) -> Iterator[None]:
    """Watch all workflow code and step bodies. Enter this inside the Trio run; its instrument ends
    with the run.

    Args:
        on_escape: called with each escape, because user code may swallow the exception.
    """
    watch = _Watch(outside_lifespans(on_escape))
    keep_open = InlineSteps.keep_open
    invoke = StepCall.invoke
    consume = Interpreter.consume
    owners_code: dict[str, WorkflowDefinition] = {}  # by run id

    async def watched_invoke(call: StepCall) -> bytes:
        with watch.body():
            return await invoke(call)

    async def watched_open(steps: InlineSteps, lifespan: Lifespan, *more: Any) -> None:
        opens = partial(opened_if_possible, lifespan, watch.body, on_escape)
        await keep_open(steps, opens, *more)

    def watched_consume(interpreter: Interpreter, work: Any) -> None:
        run_id = interpreter.info.run_id
        code = interpreter.definition
        # ``live`` marks the owner's first execution. ``work.recorded`` is set only in a replay.
        if interpreter.live:
            owners_code[run_id] = code
        if interpreter.live or work.recorded is None or owners_code.get(run_id) is not code:
            watch.watch()
        else:
            # This is a replay of code that the profile hook has already seen.
            watch.listen()
        try:
            consume(interpreter, work)
        finally:
            watch.rest()

    changes = (
        (StepCall, "invoke", watched_invoke),
        (Interpreter, "consume", watched_consume),
        (InlineSteps, "keep_open", watched_open),
    )
    for owner, name, function in changes:
        setattr(owner, name, function)
    try:
        yield
    finally:
        StepCall.invoke, Interpreter.consume = invoke, consume  # type: ignore[method-assign]
        InlineSteps.keep_open = keep_open  # type: ignore[method-assign]
        watch.rest()


class _Watch(trio.abc.Instrument):
    """Turns the profile hook on while user code runs. As an instrument it is only installed while
    there are step bodies, because it makes every task step slower.
    """

    def __init__(self, on_escape: Callable[[SimulationEscape], None]) -> None:
        # The profiler to restore whenever user code stops running.
        self._usual: Final = sys.getprofile()
        self._on_escape: Final = on_escape
        # The number of open ``body`` blocks in each task.
        self._bodies: Final[Counter[trio.lowlevel.Task]] = Counter()
        # Python cannot remove an audit hook, so there is a shared one. It passes forbidden events
        # to ``EARS.on_violation``, and is off while that is None.
        EARS.open()

    def __dir__(self) -> tuple[str, ...]:
        """Trio examines all these names whenever the instrument is installed."""
        return "before_task_step", "after_task_step"

    @contextmanager
    def body(self) -> Iterator[None]:
        """Watch the current task in this block, and the tasks that it starts. An asyncio body has
        a context of its own, so its Trio task is not recognized by ``IN_BODY``.
        """
        token = IN_BODY.set(True)
        task = trio.lowlevel.current_task()
        if not self._bodies:
            trio.lowlevel.add_instrument(self)
        self._bodies[task] += 1
        self.watch()
        try:
            yield
        finally:
            self.rest()
            self._bodies[task] -= 1
            if not self._bodies[task]:
                del self._bodies[task]
            if not self._bodies:
                trio.lowlevel.remove_instrument(self)
            IN_BODY.reset(token)

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        """See ``Instrument``."""
        if task in self._bodies or task.context.get(IN_BODY, False):
            self.watch()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        """See ``Instrument``."""
        if task in self._bodies or task.context.get(IN_BODY, False):
            self.rest()

    def watch(self) -> None:
        """User code runs from now on: turn on both hooks."""
        EARS.on_violation = self._refuse
        replace_profiler(self._usual, self.look)

    def listen(self) -> None:
        """Like ``watch``, with the audit hook alone."""
        EARS.on_violation = self._refuse

    def rest(self) -> None:
        """User code has stopped running: turn off both hooks."""
        restore_profiler(self._usual)
        EARS.on_violation = None

    def look(self, frame: FrameType, event: str, called: Any) -> None:
        """Profile function, called for every call and return.

        Raises:
            SimulationEscape: in code that calls a forbidden function.
        """
        try:
            # "call" is the entry into a Python function. In C events, ``called`` is the function.
            if event == "call":
                module = frame.f_globals.get("__name__")
                if module in PYTHON_ENTRIES:
                    self._check_entry(frame, module)
            elif event not in C_EVENTS:
                return
            elif called in _CURES:
                # Some Python versions would crash if we raised before certain calls, so there the
                # error waits for the call's return.
                if may_raise(frame, event):
                    self._refuse(frame, name_of(called), _CURES[called])
            elif getattr(called, "__name__", "") in C_METHODS and may_raise(frame, event):
                use = use_of(called, frame)
                if use is not None:
                    self._refuse_anybody(frame, *use)
        except BaseException:
            self._watch_again(frame)
            raise

    def _watch_again(self, frame: FrameType) -> None:
        """Python removes a profile function that raises, so code that catches the error and tries
        again would get through. A trace function for a single event installs it again.
        """
        usual = sys.gettrace()
        frames = [(each, each.f_trace) for each in (frame, frame.f_back) if each is not None]

        def trace_once(*_: object) -> None:
            for each, before in frames:
                each.f_trace = before
            sys.settrace(usual)
            self.watch()

        for each, _ in frames:
            each.f_trace = trace_once
        sys.settrace(trace_once)

    def _check_entry(self, frame: FrameType, module: str) -> None:
        """Refuse a call to a library function that uses a connection, unless flowactor made it."""
        names, cure = PYTHON_ENTRIES[module]
        code = frame.f_code
        caller = frame.f_back
        if code.co_name in names and caller is not None and top_package(caller) != "flowactor":
            self._refuse_anybody(frame, TARGETS[cure], cure)

    def _refuse(self, frame: FrameType, name: str, cure: Cure) -> None:
        """Refuse a call, unless a library makes it. A library may read its own files, for example,
        but must not open a database.
        """
        if name == "sqlite3.connect":
            self._refuse_anybody(frame, name, cure)
        elif (user := user_behind(frame)) is not None:
            self._refuse_anybody(user, name, cure)

    def _refuse_anybody(self, frame: FrameType, name: str, cure: Cure) -> None:
        """Refuse a call from user code or from a library, unless the sandbox allows it."""
        if not is_allowed(frame, cure, name):
            error = escape(name, frame, cure)
            self._on_escape(error)
            raise error
