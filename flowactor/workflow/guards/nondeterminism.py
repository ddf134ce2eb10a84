"""Detects workflow code that uses the clock, randomness, files or the network of its process.

Such code works until another node or a replay gets a different result, so it can go unnoticed for a
long time. Python's profile hook sees every call of a C function, including ``datetime.now``, which
cannot be patched.

In tests and simulations (a ``strict`` interpreter) such a call raises an error: see ``watch``. In
production the call may be harmless, for example in a log line, so each line is only reported once:
see ``warn_of_calls``. The hook is slow, so production installs it only for the first activations of
each workflow class.
"""

import logging
import random
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dis import opmap
from types import FrameType
from typing import Any, Final

from flowactor._support.stack_frames import is_library, is_user
from flowactor.codec.payloads.converter_registry import CONVERTER_ADVICE, is_in_converter
from flowactor.errors import DeterminismViolation
from flowactor.limits import NOTICED_ACTIVATIONS, NOTICED_CALLS
from flowactor.workflow.engine.errors.tracebacks import location_of
from flowactor.workflow.logs import logger

_REPLACEMENTS: Final = {
    "time.time": "fa.now()",
    "time.time_ns": "fa.time_ns()",
    "time.monotonic": "fa.now()",
    "time.monotonic_ns": "fa.time_ns()",
    "time.perf_counter": "fa.now()",
    "time.sleep": "await fa.sleep(seconds)",
    "time.localtime": "fa.now()",
    "time.gmtime": "fa.now()",
    "datetime.now": "fa.now()",
    "datetime.utcnow": "fa.now()",
    "datetime.today": "fa.now()",
    "date.today": "fa.now()",
    "posix.urandom": "fa.random() or fa.uuid4()",
    "nt.urandom": "fa.random() or fa.uuid4()",
    "random": "fa.random()",
    "_io.open": "a step",
    "io.open": "a step",
    "_socket.getaddrinfo": "a step",
    "_socket.gethostname": "a step",
    "posix.getpid": "a step",
}
"""The suggested replacement for each C function."""
C_EVENTS: Final = frozenset({"c_call", "c_return", "c_exception"})
"""The events of a profile function whose argument is a C function."""
_RELEASES_TWICE: Final = sys.version_info[:2] in {(3, 12), (3, 13)}
_GENERATOR: Final = getattr(random.random, "__self__", None)
"""The generator behind the functions of the module ``random``."""


# -- errors in tests ------------------------------------------------------------------------------


def watch(frame: FrameType, event: str, called: Any) -> None:
    """A profile function for ``sys.setprofile``.

    Raises:
        DeterminismViolation: in the code that makes the call; names file, line and a replacement.
    """
    if event not in C_EVENTS:
        return
    name = name_of(called)
    fix = _REPLACEMENTS.get(name)
    if fix is None or not may_raise(frame, event):
        return
    caller = _caller(frame)
    if caller is None:
        return
    if is_in_converter(caller):
        _warn(frame, name)  # the codec would catch an error, and try again without this hook
        return
    raise DeterminismViolation(
        f"{caller.f_code.co_filename}:{caller.f_lineno} calls {name}, which differs from node to "
        f"node and on replay. Write instead: {fix}."
    )


def _affects_result(name: str) -> bool:
    """True for the clock and randomness. A converter cannot await a step, and its threads and
    temporary files are its own business.
    """
    # Only the clock and randomness have a replacement whose text begins with "fa.".
    return _REPLACEMENTS.get(name, "").startswith("fa.") and not is_for_timeouts(name)


def is_for_timeouts(name: str) -> bool:
    """True for a clock that only measures durations, as the queues of threads do."""
    return "monotonic" in name or "perf_counter" in name


def is_nondeterministic(function: Callable[[], object]) -> bool:
    """Call a function, and return True if it has made a call that ``watch`` would refuse."""
    names = set[str]()

    def look(_frame: FrameType, event: str, called: Any) -> None:
        if event == "c_call":
            names.add(name_of(called))

    before = sys.getprofile()
    replace_profiler(before, look)
    try:
        function()
    finally:
        restore_profiler(before)
    return not names.isdisjoint(_REPLACEMENTS)


def replace_profiler(profiler: object, hook: Callable[[FrameType, str, Any], object]) -> None:
    """Set the thread's profile function in place of ``profiler``, which ``sys.getprofile`` has
    returned. A profiler that could not be restored stays in place, with a warning.
    """
    if profiler is None or callable(profiler) or _is_cprofile(profiler):
        sys.setprofile(hook)
    elif (key := (type(profiler).__name__, 0)) not in _REPORTED:
        _REPORTED.add(key)
        logging.getLogger("flowactor").warning(
            "a profiler (%s) is active, so calls of the clock, randomness and files are not"
            " detected. Run the tests without it, too",
            key[0],
        )


def restore_profiler(profiler: Any) -> None:
    """Undo ``replace_profiler``."""
    if profiler is None or callable(profiler):
        sys.setprofile(profiler)
    elif _is_cprofile(profiler):  # on Python 3.11; later versions use ``sys.monitoring``
        profiler.enable()


def _is_cprofile(profiler: object) -> bool:
    return isinstance(profiler, getattr(sys.modules.get("_lsprof"), "Profiler", ()))


def may_raise(frame: FrameType, event: str) -> bool:
    """True if a profile function may raise at this event of a call of a C function: before the
    call, if that is possible.

    With ``function(*a_list)`` Python 3.12 and 3.13 would release the list once too often, and crash
    later. There the call must return first.
    """
    if _RELEASES_TWICE and frame.f_code.co_code[frame.f_lasti] == opmap["CALL_FUNCTION_EX"]:
        return event in {"c_return", "c_exception"}
    return event == "c_call"


def _caller(frame: FrameType | None) -> FrameType | None:
    """The user frame that called into the standard library, or None."""
    while frame is not None:
        top = frame.f_globals.get("__name__", "").partition(".")[0]
        if top == "logging":
            return None  # the timestamp of a log line does not affect the run
        if top not in sys.stdlib_module_names or top == "__main__":
            return frame if is_user(frame) else None
        frame = frame.f_back
    return None


def name_of(called: Any) -> str:
    """The name of a C function, as in ``_REPLACEMENTS``."""
    bound = getattr(called, "__self__", None)
    if bound is not None and bound is _GENERATOR:
        return "random"
    name = getattr(called, "__name__", "")
    if isinstance(bound, type):
        return f"{bound.__name__}.{name}"
    return f"{getattr(called, '__module__', None) or ''}.{name}"


# -- warnings in production -----------------------------------------------------------------------

_STEP: Final = "put it into a function marked @fa.step, and await that"
_OUTSIDE: Final = frozenset(
    {
        "time.sleep",
        "_io.open",
        "_socket.getaddrinfo",
        "_posixsubprocess.fork_exec",
        "_thread.start_new_thread",
        "_thread.start_joinable_thread",
    }
)
"""Reported also if a library makes the call for the workflow."""
_HARMLESS: Final = frozenset(
    {"flowactor", "logging", "warnings", "linecache", "traceback", "importlib", "_frozen_importlib"}
)
_BUILT_IN: Final = frozenset(f"flowactor.library.{x}" for x in ("queues", "schedules", "debounce"))
"""The actors in these modules run no user code."""
_NOTHING: Final = nullcontext()
_EVENTS_PER_ACTIVATION: Final = 2000
"""An activation counts once more for every so many calls and returns. Otherwise the hook would slow
down a workflow with large values for many seconds.
"""
_LEFT: Final[dict[type, int]] = {}
"""How many more activations of each class are watched. Bounded by the workflow classes of the
program.
"""
_REPORTED: Final[set[tuple[str, int]]] = set()
"""The (file, line) of each warning so far. A warning about a profiler has (its class name, 0)."""


def warn_of_calls(cls: type) -> AbstractContextManager[object]:
    """Inside the block, code of the workflow class ``cls`` is watched, if it should be."""
    if _LEFT.get(cls, 1) <= 0 or sys.getprofile() is not None:
        return _NOTHING
    if cls.__module__ in _BUILT_IN:
        return _NOTHING
    _LEFT[cls] = _LEFT.get(cls, NOTICED_ACTIVATIONS) - 1
    return _Watch(cls)


class _Watch:
    """Installs the warning hook for a block, and removes it after ``NOTICED_CALLS`` events."""

    def __init__(self, cls: type) -> None:
        self._cls: Final = cls
        self._events = 0

    def __enter__(self) -> None:
        sys.setprofile(self._look)

    def __exit__(self, *_: object) -> None:
        sys.setprofile(None)
        _LEFT[self._cls] -= self._events // _EVENTS_PER_ACTIVATION

    def _look(self, frame: FrameType, event: str, called: Any) -> None:
        self._events += 1
        if self._events >= NOTICED_CALLS:
            sys.setprofile(None)
        if event != "c_call":
            return
        name = name_of(called)
        if name in _REPLACEMENTS or name in _OUTSIDE:
            _warn(frame, f"random.{called.__name__}" if name == "random" else name)


def _warn(frame: FrameType, name: str) -> None:
    """Log a call of the C function ``name``, at most once for each line of user code."""
    found = _user_call(frame, name, name in _OUTSIDE)
    if found is None:
        return
    user, shown = found
    key = (user.f_code.co_filename, user.f_lineno)
    if key in _REPORTED:
        return
    if is_in_converter(user):
        if _affects_result(name):
            _REPORTED.add(key)
            logger.warning(
                "%s calls %s. %s", location_of(user, user.f_lineno), shown, CONVERTER_ADVICE
            )
    else:
        _REPORTED.add(key)
        logger.warning(
            "%s calls %s in workflow code, which runs on several nodes and again in replays. Write"
            " instead: %s",
            location_of(user, user.f_lineno),
            shown,
            _replacement(name, shown),
        )


def _replacement(name: str, shown: str) -> str:
    """The replacement for ``shown``, which has called the C function ``name``."""
    library, _, function = shown.rpartition(".")
    if library == "random":
        return f"fa.random().{function}(...)"
    if shown == "uuid.uuid4":
        return "fa.uuid4()"
    fix = _REPLACEMENTS.get(name, "a step")
    return _STEP if fix == "a step" or library == "asyncio" else fix


def _user_call(frame: FrameType | None, name: str, outside: bool) -> tuple[FrameType, str] | None:
    """Walk up the stack from a call of the C function ``name`` to the user's line.

    Returns that frame and the name of the function that the line calls, such as ``uuid.uuid4`` for
    ``posix.urandom``. Returns None if the call is harmless. A call through an installed library
    counts only with ``outside``, which means that ``name`` is in ``_OUTSIDE``.
    """
    shown = name.removeprefix("_").removeprefix("io.")
    while frame is not None:
        module: str = frame.f_globals.get("__name__", "")
        top = module.partition(".")[0]
        in_library = is_library(frame)
        if top in _HARMLESS or (in_library and not outside):
            return None
        is_standard = top in sys.stdlib_module_names and top != "__main__"
        if not (is_standard or in_library or frame.f_code.co_filename.startswith("<")):
            return frame, shown
        shown = f"{top if in_library or top == 'asyncio' else module}.{frame.f_code.co_name}"
        frame = frame.f_back
    return None
