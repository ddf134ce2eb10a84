"""Detects a missing or needless ``await``, and explains it with file, line and a fix.

*A missing await.* The call only creates a coroutine, which never runs and counts as true. A call
that is awaited immediately is left alone. Any other call of a step or of a ``must_await`` function
returns a ``NotAwaited``, which behaves like the coroutine but notices when it is discarded or used
as the result. A call that is stored where no ``await`` can follow fails the run when the run ends.
For the program's own async functions, Python reports coroutines that are destroyed before they
start. Replays must find the same mistakes at the same moments, whereas the garbage collector can
run at any time. A destroyed coroutine therefore counts only if the running instruction discards it.

After a missing await, the next call that acts on the run raises ``WorkflowMisuse``, so
compensations and cleanup code still run. Catching that error does not prevent the failure. The hook
in ``warnings`` ignores libraries, finalizers and log handlers, which a replay does not run at the
same moments.

For example, ``charge(order)`` on a line of its own calls ``watched``. ``use_at`` inspects the
caller's bytecode, and returns None if it cannot tell how the value is used. The caller then gets a
``NotAwaited``, whose ``__del__`` reports to the run's ``ForgottenAwaits``. The scheduler asks its
``error`` before the next action, and its ``at_end`` when the task ends.

*A needless await* before an API function that does not wait (``refuse_await``).

Even the wording of these errors may change only at a new level.

The tests are ``test_forgotten_awaits.py`` and ``test_every_await.py`` in ``tests/workflow/guards``.
"""

import contextvars
import dis
import functools
import inspect
import sys
import warnings
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterator
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CORO_CREATED, getcoroutinestate
from types import CoroutineType, FrameType
from typing import Any, Final, NoReturn, TypeVar, cast

from flowactor._support.stack_frames import is_user, top_package
from flowactor.codec.payloads.context_envelope import Context
from flowactor.errors import ReadOnlyViolation, WorkflowMisuse
from flowactor.levels import EVERY_AWAIT_IS_CHECKED
from flowactor.workflow.contexts import resuming_context
from flowactor.workflow.engine.context import ACTIVE
from flowactor.workflow.engine.errors.tracebacks import location_of
from flowactor.workflow.guards.call_values import Use, is_dropping, may_last, use_at
from flowactor.workflow.guards.later_awaits import may_await_later
from flowactor.workflow.guards.old_awaits import CHECKED_IN_OLD_RUNS, OldForgottenAwaits

# -- missing awaits -------------------------------------------------------------------------------

F = TypeVar("F", bound=Callable[..., Coroutine[Any, Any, Any]])
Body = Coroutine[Any, Any, Any]

_AWAITED: Final = Use.AWAITED  # slow to look up in Python 3.11


class ForgottenAwaits:
    """The calls without ``await`` in one run, or in one attempt of a step."""

    __slots__ = ("_failed", "_found", "_stored")

    def __init__(self) -> None:
        # The reports since the last check. A string is the message of a certain mistake. A
        # ``NotAwaited`` is a mistake only if it still has not been awaited at that check.
        self._found: tuple[str | NotAwaited, ...] = ()
        # The path of each task that was given an error, with its message.
        self._failed: tuple[tuple[tuple[int, ...], str], ...] = ()
        self._stored: dict[str, bool] | None = None  # whether a call of each line was awaited
        _watch_coroutines()

    def add(self, found: "str | NotAwaited") -> None:
        """Report a mistake, or a call that is a mistake unless it is awaited next."""
        if not (self._found and isinstance(self._found[-1], str)):  # the first one is enough
            self._found += (found,)

    def note_stored(self, text: str) -> None:
        """Report a stored call that the calling task cannot await. Another task still may."""
        if self._stored is None:
            self._stored = {}
        self._stored.setdefault(text, False)

    def note_awaited(self, text: str) -> None:
        """A call is awaited or closed. That shows that its line is not a mistake."""
        if self._stored is not None and text in self._stored:
            self._stored[text] = True

    def never_awaited(self) -> WorkflowMisuse | None:
        """For a run that succeeds: the error for a line whose stored calls never ran, if any."""
        for text, is_awaited in (self._stored or {}).items():
            if not is_awaited:
                return WorkflowMisuse(text)
        return None

    def error(self, result: object = None) -> WorkflowMisuse | None:
        """The error for a mistake since the last time, if any. ``result`` is the result of a task
        or handler that has ended. This consumes the reports, so the caller must use the error.
        """
        if result is not None and isinstance(result, CoroutineType) and _current() is self:
            self._add_result(result)
        if not self._found:
            return None
        found = self._found
        self._found = ()
        for each in found:
            if isinstance(each, str):
                return self.failure(each)
            if each._is_waiting():  # noqa: SLF001  # one module, one owner
                return each._misuse()  # noqa: SLF001
        return None

    def failure(self, text: str) -> WorkflowMisuse:
        """The error for a mistake. The running task fails with it even if it catches it."""
        task = None if ACTIVE.scheduler is None else ACTIVE.scheduler.task
        if task is not None and all(path != task.path for path, _ in self._failed):
            self._failed += ((task.path, text),)
        return WorkflowMisuse(text)

    def at_end(self, path: tuple[int, ...], result: object) -> WorkflowMisuse | None:
        """Like ``error``, for a task that ends. Includes errors that it or its branches caught."""
        if error := self.error(result):
            return error
        for failed, text in self._failed:
            # A branch extends its parent's path. A negative number marks a handler instead.
            is_handler = len(failed) > len(path) and failed[len(path)] < 0
            if failed[: len(path)] == path and not is_handler:
                return WorkflowMisuse(text)
        return None

    def at_interruption(self, path: tuple[int, ...]) -> WorkflowMisuse | None:
        """Like ``at_end``, for a task that is cancelled or continues as new."""
        return self.at_end(path, None)

    def _add_result(self, result: Any) -> None:
        """Report a coroutine that a task or a handler has returned instead of awaiting it."""
        if type(result) is NotAwaited:
            self.add(result)
        elif getcoroutinestate(result) == CORO_CREATED:
            self.add(
                f"a handler, branch or run returns a call of {result.__qualname__} without await,"
                f" so it never runs. Write: return await {result.__name__}(...)"
            )
            result.close()


def forgotten_awaits_at(level: int) -> ForgottenAwaits | OldForgottenAwaits:
    """The object that finds the calls without ``await`` in a run that began at ``level``."""
    return ForgottenAwaits() if level >= EVERY_AWAIT_IS_CHECKED else OldForgottenAwaits(level)


class NotAwaited:
    """A coroutine that was not awaited on the spot. Everything that works with a coroutine works
    with it, including ``inspect.iscoroutine``. If the call was made inside a block of
    ``fa.context``, it keeps that context wherever it is awaited.
    """

    __slots__ = ("__weakref__", "_body", "_context", "_owner", "_text")

    def __init__(self, body: Body, owner: ForgottenAwaits | None, text: str) -> None:
        self._body: Final = body
        # Receives the report of a mistake. None once the call was awaited or closed, or if this
        # wrapper only keeps the context.
        self._owner = owner
        self._text: Final = text  # the error message
        self._context: Final = _context_of_block()

    @property  # type: ignore[misc]  # read-only
    def __class__(self) -> type:
        # So ``isinstance`` takes it for a coroutine. Use ``type(x)`` to tell the two apart.
        return CoroutineType

    def __await__(self) -> Generator[Any, None, Any]:
        body = self._taken()
        return body.__await__() if self._context is None else _await_in(self._context, body)

    def send(self, value: Any) -> Any:
        return self._taken().send(value)

    def throw(self, *error: Any) -> Any:
        return self._taken().throw(*error)

    def close(self) -> None:
        self._taken().close()

    def _taken(self) -> Body:
        """The coroutine itself, for code that will await or close it."""
        if self._owner is not None:
            self._owner.note_awaited(self._text)
            self._owner = None
        return self._body

    def _handed_over(self) -> Awaitable[Any]:
        """Like ``_taken``, but awaiting the result keeps the context of the call."""
        body = self._taken()
        return body if self._context is None else self

    def _is_waiting(self) -> bool:
        return self._owner is not None

    def _misuse(self) -> WorkflowMisuse:
        """Return the error for using this call as if it were its result. Within the run or step
        that made the call, also close the coroutine and record the mistake.
        """
        owner = self._owner
        if owner is None or owner is not _current():
            return WorkflowMisuse(self._text)
        self.close()
        return owner.failure(self._text)

    def _refuse(self, *_: object) -> NoReturn:
        raise self._misuse()

    __lt__ = __le__ = __gt__ = __ge__ = __add__ = __radd__ = __sub__ = __rsub__ = _refuse
    __mul__ = __rmul__ = __getitem__ = __format__ = __int__ = __float__ = __len__ = _refuse

    def __getattr__(self, name: str) -> Any:
        if name.startswith(("_", "cr_", "gi_", "ag_")) or not self._is_waiting():
            return getattr(self._body, name)
        raise self._misuse()

    def __bool__(self) -> bool:
        # ``if pending: await pending`` is correct, so the next check decides.
        if (owner := self._owner) is not None and owner is _current():
            if isinstance(owner, StepBody) and owner.is_plain:
                raise self._misuse()
            owner.add(self)
        return True

    def __eq__(self, other: object) -> bool:
        if other is None or isinstance(other, Awaitable) or not self._is_waiting():
            return self is other
        raise self._misuse()

    def __hash__(self) -> int:
        return hash(self._body)

    def __reduce_ex__(self, protocol: object) -> NoReturn:
        raise TypeError("cannot pickle 'coroutine' object")

    def __repr__(self) -> str:
        return repr(self._body)

    def __del__(self) -> None:
        owner = self._owner
        if owner is None or owner is not _current():
            return
        frame = sys._getframe().f_back  # noqa: SLF001
        if (isinstance(owner, StepBody) and owner.is_plain) or (frame and is_dropping(frame)):
            owner.add(self._text)
            self.close()


def _context_of_block() -> Context | None:
    """The context of the running workflow code, unless it is simply the run's."""
    scheduler = ACTIVE.scheduler
    if scheduler is None or scheduler.task is None or scheduler.task.values is scheduler.values:
        return None
    return scheduler.task.values


def _await_in(context: Context, body: Body) -> Generator[Any, None, Any]:
    with resuming_context(context):
        return (yield from body.__await__())


def _text(caller: FrameType, kind: str, name: str) -> str:
    # Only a step is called by its bare name.
    advice = f"Write: await {name}(...)" if kind else "Put await before the call"
    return (
        f"{location_of(caller, caller.f_lineno)} calls {kind}{name} without await, so it never"
        f" runs. {advice}"
    )


def _is_ours(frame: FrameType) -> bool:
    module: str = frame.f_globals.get("__name__", "")
    return module.startswith(("flowactor.workflow.", "flowactor.library."))


def _program_frames(frame: FrameType | None) -> Iterator[FrameType]:
    """The frame and its callers, up to where flowactor has called the program."""
    while frame is not None and not _is_ours(frame):
        yield frame
        frame = frame.f_back


def _current() -> ForgottenAwaits | None:
    """The object to which the running code reports its mistakes. Queries must not change their
    run.
    """
    scheduler = ACTIVE.scheduler
    if scheduler is None:
        return _STEP_BODY.get(None)
    if isinstance(scheduler.forgotten, OldForgottenAwaits) or scheduler.is_in_query:
        return None
    return scheduler.forgotten


def _guarded(body: Body, owner: ForgottenAwaits, text: str, use: Use | None) -> Body:
    """Watch a call whose use is unknown. Any other ``use`` here means that it is never read."""
    if use is None:
        return cast("Body", NotAwaited(body, owner, text))
    owner.add(text)
    body.close()
    return body


# -- missing awaits in workflow code --------------------------------------------------------------


def watched(body: Body, name: str, caller: FrameType, kind: str = "step ") -> Body:
    """The value that workflow code gets for its call of ``name``, whose coroutine is ``body``.

    ``kind`` precedes the name in messages. It is empty for a function of the workflow API.

    Raises:
        WorkflowMisuse: the caller is a query, a validator or a condition, which cannot await it.
    """
    scheduler = ACTIVE.scheduler
    assert scheduler is not None
    forgotten = scheduler.forgotten
    if isinstance(forgotten, OldForgottenAwaits):
        if not scheduler.is_in_query:
            forgotten.watch(body, name, kind, caller)
        return body
    use = use_at(caller)
    if use is _AWAITED or _is_ours(caller):
        return body
    if use is Use.AWAITED_LATER:
        return body if _context_of_block() is None else cast("Body", NotAwaited(body, None, ""))
    if reader := scheduler.reader:
        body.close()
        error = ReadOnlyViolation(
            f"{location_of(caller, caller.f_lineno)} calls {kind}{name} without await, so it never"
            f" runs, and {reader} cannot await it. Await it elsewhere, and keep the result in an"
            " attribute"
        )
        if not scheduler.is_in_query:
            # Record the mistake, so that the running task fails even if it catches the error.
            forgotten.failure(str(error))
        raise error
    text = _text(caller, kind, name)
    if use is None and not any(map(may_await_later, _program_frames(caller))):
        forgotten.note_stored(text)
    return _guarded(body, forgotten, text, use)


def must_await(function: F) -> F:
    """Decorates an async function of the workflow API, so that a call without ``await`` fails."""
    name = function.__name__
    # The lowest level of a run whose calls go through ``watched``. 0 means all runs.
    level = 0 if function.__code__.co_qualname in CHECKED_IN_OLD_RUNS else EVERY_AWAIT_IS_CHECKED
    awaits_arguments = "awaitables" in function.__code__.co_varnames  # ``gather`` and ``race``

    @functools.wraps(function, updated=())
    def call(*args: Any, **kwargs: Any) -> Body:
        scheduler = ACTIVE.scheduler
        if scheduler is None and name == "compute":  # the only one that also works in steps
            body = function(*args, **kwargs)
            return watched_in_step(body, "fa.compute", sys._getframe(1), is_plain=False)  # noqa: SLF001
        if scheduler is None or scheduler.level < level:
            return function(*args, **kwargs)
        if awaits_arguments:
            args = tuple(each._handed_over() if type(each) is NotAwaited else each for each in args)  # noqa: SLF001
        return watched(function(*args, **kwargs), name, sys._getframe(1), "")  # noqa: SLF001

    if level:  # the others were released as plain functions that return a coroutine
        _mark_as_async(call)
    return cast("F", call)


def _mark_as_async(function: Callable[..., Body]) -> None:
    """Make ``inspect.iscoroutinefunction`` true, which ``mock.patch`` and decorators rely on."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:  # only introspection reads the flag: it is an instruction that creates a coroutine
        code = function.__code__
        function.__code__ = code.replace(co_flags=code.co_flags | CO_COROUTINE)


# -- missing awaits in step bodies ----------------------------------------------------------------

_THREAD_RUNNERS: Final = frozenset(
    {"threading", "concurrent.futures.thread", "concurrent.futures.process", "multiprocessing.pool"}
)
"""Modules that call a function without the context of the step that passed it, and never await."""
_STEP_BODY: Final[contextvars.ContextVar["StepBody"]] = contextvars.ContextVar("flowactor_body")


class StepBody(ForgottenAwaits):
    """A block around the body of a step. It raises ``WorkflowMisuse`` at its end if the body has
    called another step that never ran. ``is_plain`` means that the body is not async.
    """

    __slots__ = ("_token", "is_plain")

    def __init__(self, *, is_plain: bool) -> None:
        # Unlike the base constructor, this installs no hook, since only workflow code needs it.
        self._found = self._failed = ()
        self._stored = None
        self.is_plain: Final = is_plain

    def failure(self, text: str) -> WorkflowMisuse:
        self.add(text)
        return WorkflowMisuse(text)

    def __enter__(self) -> None:
        self._token = _STEP_BODY.set(self)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is GeneratorExit:
            return  # the garbage collector closes bodies in any context
        error = self.error() if self._found and kind is None else None
        _STEP_BODY.reset(self._token)
        if error is not None:
            raise error


def refuse_in_step(reason: str) -> None:
    """Raise ``WorkflowMisuse`` if this is the body of a step."""
    if (owner := _STEP_BODY.get(None)) is not None:
        raise owner.failure(reason)


def watched_in_step(body: Body, name: str, caller: FrameType, *, is_plain: bool) -> Body:
    """The value that code outside workflows gets for its call of the step ``name``.

    ``is_plain`` means that the called step is not async. ``owner.is_plain`` says the same about the
    calling step.

    Raises:
        WorkflowMisuse: the caller is a plain step, and discards or tests the value. Or the step
            is the target of a thread or a pool.
    """
    if caller.f_globals.get("__name__") in _THREAD_RUNNERS and type(body) is CoroutineType:
        body.close()
        raise WorkflowMisuse(
            f"a thread or a pool calls step {name} without await, so it never runs. Pass"
            f" {name}.function if it is a plain step, or await the step in async code"
        )
    owner = _STEP_BODY.get(None)
    if owner is None or type(body) is not CoroutineType or (use := use_at(caller)) is _AWAITED:
        return body
    if use is Use.AWAITED_LATER:
        return body
    if not owner.is_plain:
        return _guarded(body, owner, _text(caller, "step ", name), use)
    advice = f"write {name}.function(...)" if is_plain else "make the calling step async"
    text = (
        f"{location_of(caller, caller.f_lineno)} calls step {name} in a plain step, which cannot"
        f" await it, so it never runs. Await both steps in the workflow, or {advice}"
    )
    # ``may_last`` returns None if the value is used. Both True and False mean that it is lost.
    # The call that ``calls.extend(map(step, items))`` discards is not the call of the step.
    if may_last(caller) is not None and "map" not in caller.f_code.co_names:
        body.close()
        raise owner.failure(text)
    return _guarded(body, owner, text, use)


# -- missing awaits of the program's own coroutines -----------------------------------------------

_HOOK: Final = "_warn_unawaited_coroutine"
"""The function of ``warnings`` that Python calls when it destroys a coroutine that has not started.
The warning itself would not do, because the program's filters may suppress it.
"""
_NOT_REPLAYED: Final = frozenset({"logging", "weakref", "importlib", "_frozen_importlib"})
"""Modules that call the program at moments that differ between the owner and a replay."""


class _NeverStarted:
    """Replaces the hook. Coroutines that are not a workflow's mistake get the usual treatment."""

    def __init__(self, usual: Callable[[Any], None]) -> None:
        self._usual: Final = usual
        self._is_pythons: Final = getattr(usual, "__module__", "") in ("warnings", "_py_warnings")

    def __call__(self, body: Any) -> None:
        frame = sys._getframe().f_back  # noqa: SLF001
        owner = None if ACTIVE.scheduler is None else _current()
        if owner is not None and frame is not None and _is_mistake(frame):
            while _is_ours(frame) and frame.f_back is not None:
                frame = frame.f_back
            owner.add(_text(frame, "", body.__name__))
        elif body.cr_origin is not None or not self._is_pythons:
            self._usual(body)
        else:  # Python's own function would blame this line
            text = f"coroutine '{body.__qualname__}' was never awaited"
            warnings.warn(text, RuntimeWarning, stacklevel=2, source=body)


def _is_mistake(frame: FrameType) -> bool:
    """True if workflow code discards a value in this frame. Finalizers and log handlers also run in
    the middle of workflow code, but a replay does not repeat them.
    """
    return (
        is_dropping(frame)
        and (is_user(frame) or _is_ours(frame))
        and not isinstance(sys.exception(), GeneratorExit)
        and not any(
            each.f_code.co_name == "__del__" or top_package(each) in _NOT_REPLAYED
            for each in _program_frames(frame)
        )
    )


def _watch_coroutines() -> None:
    """Install the hook when a run begins, so that a process without workflow code never has it."""
    usual = vars(warnings).get(_HOOK)
    if usual is not None and type(usual) is not _NeverStarted:
        vars(warnings)[_HOOK] = _NeverStarted(usual)


# -- needless awaits ------------------------------------------------------------------------------

_CACHE: Final = dis.opmap["CACHE"]
_AWAIT: Final = dis.opmap["GET_AWAITABLE"]
_UNPACKING_CALL: Final = dis.opmap["CALL_FUNCTION_EX"]


def refuse_await(name: str) -> None:
    """Raise ``TypeError`` if the result of the calling function is about to be awaited.

    Call it last. Python would raise that type at the same point, so histories replay the same.
    """
    frame = sys._getframe(1).f_back  # noqa: SLF001
    if frame is None or not frame.f_code.co_flags & (CO_COROUTINE | CO_ASYNC_GENERATOR):
        return
    code = frame.f_code.co_code
    # Find the next instruction. Each instruction and each inline cache entry has two bytes.
    offset = frame.f_lasti + 2
    if code[frame.f_lasti] == _UNPACKING_CALL:
        return  # in ``await f(*map(fa.get_handle, ids))``, what is awaited is the result of ``f``
    while code[offset] == _CACHE:
        offset += 2
    if code[offset] == _AWAIT:
        raise TypeError(f"{name} does not wait: call it without await")
