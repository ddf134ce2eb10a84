"""The watchdog's access to the system: real time, CPU usage, and a hook on another thread.

Python 3.12 has ``sys.monitoring`` for such hooks. Python 3.11 has only a function in its C API.

A thread cannot be paused from outside. So a ``LineHook`` makes the thread itself call a function,
which may block. There are two implementations:

- From 3.12 on, ``attach`` turns on monitoring events for the code that the thread is running. They
  fire in every thread that runs this code, so ``_on_event`` looks up the current thread's hook.
- On 3.11, ``attach`` installs the C function ``PyObject_IsTrue`` as the thread's trace function,
  with the hook as its argument. Each trace event therefore calls ``LineHook.__bool__``, which must
  return False.
"""

import ctypes
import os
import re
import resource
import sys
import threading
import time
from collections.abc import Callable
from functools import cache
from types import CodeType, FrameType
from typing import Any, Final

from flowactor._support.fork_safety import after_fork
from flowactor._support.timed_queue import sleep
from flowactor.concurrency import system_clock
from flowactor.concurrency.cpu_limit import throttling_statistics
from flowactor.concurrency.gil.starvation import UsageCounters

OnLine = Callable[[FrameType], None]

# The watchdog measures real threads, so it never uses a simulated clock.
monotonic: Final = system_clock.monotonic
process_time: Final = time.process_time
# Unlike ``CDLL``, ``PyDLL`` keeps the GIL during its calls.
_LIBC: Final = ctypes.PyDLL(None)


def usage() -> UsageCounters:
    """Read the clocks and the kernel's counters without releasing the GIL."""
    wakeups = 0
    if sys.platform == "linux":
        wakeups = resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw
    return UsageCounters(
        monotonic(), process_time(), wakeups, sum(map(throttled_periods, _statistics()))
    )


def context_switches() -> int:
    """How often the threads of this process have blocked so far."""
    return resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw


@cache
def _statistics() -> list[bytes]:
    return [bytes(path) for path in throttling_statistics()]


def throttled_periods(statistics: bytes) -> int:
    """How often a cgroup has reached its CPU limit, according to its ``cpu.stat``; 0 if unknown.

    Python's own file functions would release the GIL, and then wait for the next hold to end.
    """
    buffer = ctypes.create_string_buffer(4096)
    if (file := _LIBC.open(statistics, os.O_RDONLY | os.O_CLOEXEC)) >= 0:
        _LIBC.read(file, buffer, ctypes.c_size_t(len(buffer) - 1))
        _LIBC.close(file)
    found = re.search(rb"nr_throttled (\d+)", buffer.value)
    return int(found[1]) if found else 0


def _reset_after_fork(lock: Any) -> None:
    """Unlock ``lock`` in the child of each fork.

    Taking the lock before a fork instead could deadlock: the fork may then wait for a paused
    thread, while the thread that would resume it (see ``pacing``) waits for this lock.
    """
    after_fork(lock._at_fork_reinit)  # noqa: SLF001  # as ``logging`` does


if sys.version_info >= (3, 12):
    _TOOLS: Final = (4, 3)
    """The ids that Python has not reserved for debuggers, coverage, profilers and optimisers."""
    _NAME: Final = "flowactor"
    _EVENTS: Final = [
        getattr(sys.monitoring.events, name)
        for name in ("LINE", "JUMP", "CALL", "PY_START", "PY_RETURN", "PY_YIELD")
    ]
    _EVENT_SECONDS: Final = 0.00002
    _BURST_SECONDS: Final = 100 * _EVENT_SECONDS
    """Events belong to code, not to threads. Threads without a hook get one event in
    ``_EVENT_SECONDS`` on average, and bursts of a hundred. That costs them a few percent.
    """
    # By thread id: the hook, and the code in which it needs events.
    _ATTACHED: Final[dict[int, tuple[OnLine, list[CodeType]]]] = {}
    _CODES: Final[dict[int, tuple[CodeType, int]]] = {}
    """Code and its events. It is keyed by id, because different code can be equal."""
    _DISABLED: Final[set[int]] = set()
    """The code in which some of them are disabled."""
    _CHANGING: Final = threading.RLock()
    _reset_after_fork(_CHANGING)
    # Each event in a thread without a hook advances ``_spent_until``. Their budget is used up when
    # it is ``_BURST_SECONDS`` ahead of the clock. ``_may_yield`` allows one sleep before events are
    # disabled.
    _spent_until, _may_yield = 0.0, False
    _is_release_due = False
    """True from a call of ``release_tool`` until the next hook is attached."""

    def _on_event(code: CodeType, *_: object) -> object:
        """Call the thread's hook. Other threads disable each event that exceeds their budget."""
        global _spent_until, _may_yield  # noqa: PLW0603
        if attached := _ATTACHED.get(threading.get_ident()):
            on_line, _codes = attached
            on_line(sys._getframe(1))  # noqa: SLF001
            return None
        now = monotonic()
        if _spent_until < now + _BURST_SECONDS:
            _spent_until = max(_spent_until, now) + _EVENT_SECONDS
            return None
        if _may_yield:  # a thread that has just got its hook may be waiting for the GIL
            _may_yield = False
            sleep(_BURST_SECONDS)
            return None
        _DISABLED.add(id(code))
        return sys.monitoring.DISABLE

    def _enable(tool: int, code: CodeType, events: int = 0) -> None:
        """Add ``events`` to the code's events, and undo any ``DISABLE`` from ``_on_event``."""
        _, earlier_events = _CODES.get(id(code), (code, 0))
        events |= earlier_events
        if id(code) in _DISABLED:
            _DISABLED.discard(id(code))
            sys.monitoring.set_local_events(tool, code, 0)  # enables all events again
        _CODES[id(code)] = code, events
        sys.monitoring.set_local_events(tool, code, events)

    def refresh_hooks() -> None:
        """Remove the events that no hook needs, and enable the others again."""
        with _CHANGING:
            if not _CODES or (tool := _tool()) is None:
                return
            needed = {id(code) for _, codes in list(_ATTACHED.values()) for code in codes}
            for key in _CODES.keys() - needed:
                unused_code, _ = _CODES.pop(key)
                sys.monitoring.set_local_events(tool, unused_code, 0)
                _DISABLED.discard(key)
            for key in _DISABLED & needed:
                disabled_code, _ = _CODES[key]
                _enable(tool, disabled_code)

    def release_tool() -> None:
        """Free flowactor's ``sys.monitoring`` tool id, now or when the last hook is detached."""
        global _is_release_due  # noqa: PLW0603
        with _CHANGING:
            _is_release_due = True  # first, because ``detach`` reads it without the lock
            refresh_hooks()
            if _CODES:
                return
            for tool in _TOOLS:
                if sys.monitoring.get_tool(tool) == _NAME:
                    for event in _EVENTS:
                        sys.monitoring.register_callback(tool, event, None)
                    sys.monitoring.free_tool_id(tool)

    def _tool() -> int | None:
        """The tool id of flowactor; None if other tools have taken all ids."""
        monitoring = sys.monitoring
        for tool in _TOOLS:
            if monitoring.get_tool(tool) is None:
                monitoring.use_tool_id(tool, _NAME)
                for event in _EVENTS:
                    monitoring.register_callback(tool, event, _on_event)
            if monitoring.get_tool(tool) == _NAME:
                return tool
        return None

    class LineHook:
        """Calls ``on_line`` in the thread that creates this, before lines of Python that it runs.
        Any thread may attach and detach it.
        """

        def __init__(self, on_line: OnLine) -> None:
            self.thread: Final = threading.get_ident()
            self._on_line: Final = on_line

        def attach(self, *frames: FrameType, is_running: bool = True, lines: bool = True) -> None:
            """Start calling the hook, at least in the code of these frames of the thread. If it is
            blocked, disabled events stay disabled until ``refresh_hooks``. Without ``lines``, only
            calls, jumps and returns count, since even disabled line events slow a loop by a fifth.
            """
            events = sum(_EVENTS) - (0 if lines else sys.monitoring.events.LINE)
            global _may_yield, _is_release_due  # noqa: PLW0603
            with _CHANGING:
                _is_release_due = False
                if (tool := _tool()) is not None:
                    codes = [frame.f_code for frame in frames]
                    _ATTACHED[self.thread], _may_yield = (self._on_line, codes), is_running
                    for code in codes:
                        if is_running or id(code) not in _CODES:
                            _enable(tool, code, events)

        def detach(self) -> None:
            """Let the thread run at full speed again."""
            # Another hook with the same thread id may have replaced this one.
            if _ATTACHED.get(self.thread, (None,))[0] is self._on_line:
                _ATTACHED.pop(self.thread, None)
                if _ATTACHED:
                    return
                if _is_release_due:
                    release_tool()
                else:
                    refresh_hooks()

else:
    _STATES: Final[dict[int, int]] = {}
    """The address of the ``PyThreadState`` of each living thread that has a hook."""
    _IN_USE: Final = threading.RLock()
    """Held while a trace function changes, since audit hooks let Python switch threads meanwhile.
    The thread must not end then, and a second change would raise ``RuntimeError`` in user code.
    """
    _reset_after_fork(_IN_USE)
    _LOCAL: Final = threading.local()
    _thread_state: Final = ctypes.PYFUNCTYPE(ctypes.c_void_p)(
        ("PyThreadState_Get", ctypes.pythonapi)
    )
    _set_trace: Final = ctypes.PYFUNCTYPE(
        ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p, ctypes.py_object
    )(("_PyEval_SetTrace", ctypes.pythonapi))
    # A trace function in C gets its object first, and returns 0, or -1 for an exception.
    # PyObject_IsTrue fits if the object is false. A callback of ctypes would swallow Ctrl-C.
    _IS_TRUE: Final = ctypes.cast(ctypes.pythonapi.PyObject_IsTrue, ctypes.c_void_p)

    def refresh_hooks() -> None:
        """Nothing to do, because a trace function belongs to its thread."""

    release_tool: Final = refresh_hooks

    class _ThreadLifetime:
        """Tracks the life of a thread: Python deletes this just before the thread's state."""

        def __init__(self) -> None:
            # ``__del__`` may run at exit, after the module's globals have been cleared.
            self._thread, self._states, self._in_use = threading.get_ident(), _STATES, _IN_USE
            self._pid, self._current_pid = os.getpid(), os.getpid
            _STATES[self._thread] = _thread_state()

        def __del__(self) -> None:
            # At the end of the program, a daemon thread may have stopped with the lock. A forked
            # child deletes its parent's threads before it resets the lock.
            is_locked = self._pid == self._current_pid() and self._in_use.acquire(timeout=5)
            self._states.pop(self._thread, None)
            if is_locked:
                self._in_use.release()

    class LineHook:
        """Calls ``on_line`` in the thread that creates this, before lines of Python that it runs.
        Any thread may attach and detach it. A debugger's hook is left alone.
        """

        def __init__(self, on_line: OnLine) -> None:
            self.thread: Final = threading.get_ident()
            self._on_line: Final = on_line
            # True if a debugger or a coverage tool already traces this thread.
            self._is_traced: Final = not isinstance(sys.gettrace(), LineHook | None)
            self._is_attached = False
            if not hasattr(_LOCAL, "lifetime"):
                _LOCAL.lifetime = _ThreadLifetime()

        def attach(self, *frames: FrameType, is_running: bool = True, lines: bool = True) -> None:  # noqa: ARG002
            """Start calling the hook. The frames are on the thread's stack."""
            if not (self._is_traced or frames[0].f_trace):
                self._is_attached = True
                with _IN_USE:
                    if self.thread in _STATES:
                        _set_trace(_STATES[self.thread], _IS_TRUE, self)

        def detach(self) -> None:
            """Let the thread run at full speed again."""
            # The thread removes its trace function itself, in the next call of ``__bool__``.
            self._is_attached = False

        def __bool__(self) -> bool:
            if self._is_attached:
                self._on_line(sys._getframe(1))  # noqa: SLF001
            else:
                with _IN_USE:
                    if not self._is_attached:
                        sys.settrace(None)  # only here is it certain that no debugger took over
            return False

        def __call__(self, *_: object) -> None:
            """For code that restores what ``sys.gettrace`` has returned."""
