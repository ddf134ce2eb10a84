"""Stops a dead attempt at the next call that its own code makes into a library or a fake.

The crash test cannot kill the process, so it only marks an attempt as dead, and its code keeps
running. If the next line calls a library that nobody observes, that call would have an effect that
a real crash would have prevented. So a hook (``sys.setprofile``) raises ``Crash`` instead.

A profile hook sees every call, including calls of C functions, on all versions of Python. It is
separate from the trace hook, which coverage tools, debuggers and the node's line hook use. It
slows a thread down, so it is normally set only when the attempt dies.

A real crash also frees the locks and connections of the process. The test's process lives on, so a
dead attempt may still leave its ``with`` blocks, and call ``close``, ``release`` and the like. If
such a call has an effect or reaches a stand-in, its observer stops it.
"""

import asyncio
import dis
import logging
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import takewhile
from types import FrameType
from typing import Any, Final

from flowactor.testing.crashes.effects import (
    ENCLOSING,
    UNOBSERVED,
    Crash,
    ObservedAttempt,
    begins_step,
    callers,
    covered,
    current_attempt,
    is_users_task,
)
from flowactor.testing.crashes.sources import called_name, is_test_file, is_users_file

SUSPENDED_SECONDS: Final = 1.5
"""A dead asyncio task that has not resumed by then is cancelled. It may be waiting for a task that
has already stopped.
"""

_CLEANUP: Final = frozenset(
    {"close", "aclose", "close_all", "dispose", "putconn", "rollback", "remove", "shutdown"}
    | {"release", "reset", "discard", "cancel", "task_done"}
)
_IMPLICIT_CLEANUP: Final = frozenset({"__exit__", "__aexit__", "__del__"})
_RESUME: Final = dis.opmap["RESUME"]


class _Hook(threading.local):
    """The profile hook of a thread, which the attempts in an event loop share."""

    users = 0  # how many calls of ``acquire`` have not been released
    has_raised = False  # ``_stop`` has just raised, so Python is about to remove it

    def acquire(self) -> Callable[[], None]:
        """Set the hook, and return a function that releases it."""
        if not self.users and sys.getprofile() is not None:
            # The keys of this dict become notes in the summary.
            UNOBSERVED["a profiler is active, so crashed steps ran until their next effect"] = None
            return lambda: None
        self.users += 1
        sys.setprofile(_stop)
        return self._release

    def _release(self) -> None:
        self.users -= 1
        if not self.users:
            sys.setprofile(None)


_HOOK: Final = _Hook()


def _keep_hook(event: str, _: object) -> None:
    """Python removes a hook that has raised. An audit hook can refuse that, so that the calls in
    ``except`` and ``finally`` blocks are stopped too.
    """
    if event == "sys.setprofile" and _HOOK.has_raised:
        _HOOK.has_raised = False
        raise Crash


def install() -> None:
    """Register the audit hook, and keep asyncio from logging the tasks of dead attempts."""
    sys.addaudithook(_keep_hook)
    logging.getLogger("asyncio").addFilter(lambda x: not x.exc_info or x.exc_info[0] is not Crash)


def _stop(frame: FrameType, event: str, function: Any) -> None:
    """The profile hook. Raise ``Crash`` if a dead attempt's own code calls anything but cleanup."""
    if event not in ("call", "c_call") or (attempt := current_attempt()) is None:
        return
    # For a Python function, ``frame`` is the callee. A C function has no frame, so it is the
    # caller.
    caller = frame.f_back if event == "call" else frame
    if not attempt.is_dead or caller is None or not is_users_file(caller.f_code.co_filename):
        return
    # ``ENCLOSING`` has the calls of mocks and fakes (stand-ins) that are in progress. An atomic one
    # represents a single request to a service.
    if any(each.is_atomic for each in ENCLOSING.get()):
        return  # a service finishes the request that it has received
    with covered():  # ``called_name`` reads source files, which observers must not see
        if event == "call" and not _enters_other_code(frame, caller):
            return
        callee = frame.f_code.co_name if event == "call" else function.__name__
        name = called_name(caller).rpartition(".")[2]
    # ``name`` is the function as the source spells it, and is empty for an implicit call such as a
    # property. Of the implicit calls, only ``x[key] = ...`` and ``del x[key]`` are stopped.
    is_call = bool(name) or callee in ("__setitem__", "__delitem__")
    is_cleanup = name in _CLEANUP or callee in _IMPLICIT_CLEANUP
    if is_call and not is_cleanup and not _is_helping_cleanup(caller):
        _HOOK.has_raised = True
        raise Crash


def _is_helping_cleanup(caller: FrameType) -> bool:
    """True if a library is cleaning up, and has called back into the test suite, or is handling the
    crash. A library that stopped halfway would stay broken for later tests.
    """
    if not is_test_file(caller.f_code.co_filename) and not isinstance(sys.exception(), Crash):
        return False
    for frame in takewhile(lambda each: not begins_step(each), callers()):
        code = frame.f_code
        # contextlib's ``__exit__`` may be running the user's own generator, so it proves nothing.
        is_generic = frame.f_globals.get("__name__") == "contextlib"
        is_cleanup = code.co_name in _CLEANUP or code.co_name in _IMPLICIT_CLEANUP
        if is_cleanup and not is_generic and not is_users_file(code.co_filename):
            return True
    return False


def _enters_other_code(frame: FrameType, caller: FrameType) -> bool:
    """False for the app's own functions, and for a coroutine that continues what it has begun."""
    code = frame.f_code.co_code
    file = frame.f_code.co_filename
    # The low two bits of the argument of RESUME are 0 only at the start of a function.
    if code[frame.f_lasti] != _RESUME or code[frame.f_lasti + 1] & 3:
        return False
    is_fake = is_test_file(file) and not is_test_file(caller.f_code.co_filename)
    return is_fake or not is_users_file(file)


@contextmanager
def stopped_when_dead(attempt: ObservedAttempt, *, may_die_elsewhere: bool) -> Iterator[None]:
    """Surround code of an attempt in one thread. Only that thread can set its hook, so this happens
    at once if the attempt may die in another thread.
    """
    with ExitStack() as stack:
        # The set is emptied at the end of the block, so that a later death sets no hook.
        threads = {threading.get_ident()}
        stack.callback(threads.clear)

        def hook() -> None:
            if threading.get_ident() in threads:
                stack.callback(_HOOK.acquire())

        if may_die_elsewhere:
            hook()
        else:
            attempt.on_death.append(hook)  # called by the thread that reaches the crash point
        yield


@contextmanager
def tasks_stopped_when_dead(attempt: ObservedAttempt) -> Iterator[None]:
    """Surround an async body. Under asyncio, its tasks can outlive it or wait for each other."""
    try:
        task = asyncio.current_task()
    except RuntimeError:  # Trio's nurseries pass a crash on
        task = None
    if task is None:
        yield
        return
    loop = task.get_loop()
    before = asyncio.all_tasks()
    cancelled = list[bool]()  # not empty once ``cancel`` has cancelled the task

    def cancel() -> None:
        if not attempt.has_ended:
            cancelled.append(task.cancel())

    attempt.on_death.append(
        partial(loop.call_soon_threadsafe, loop.call_later, SUSPENDED_SECONDS, cancel)
    )
    try:
        yield
    finally:
        if cancelled:
            task.uncancel()
        if attempt.is_dead:
            # Keep the hook set until each task that the attempt has left behind is done.
            for orphan in filter(is_users_task, asyncio.all_tasks() - before):
                orphan.add_done_callback(partial(lambda release, _: release(), _HOOK.acquire()))
