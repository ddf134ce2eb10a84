"""Reports mistakes with ``await`` in older runs, in the words that their histories contain.

Below level ``EVERY_AWAIT_IS_CHECKED``, only some calls are checked for a missing await, and by a
simpler rule than in ``awaits``. Below level ``MISUSE_IS_EXPLAINED``, no call is checked, and fewer
errors are explained than in ``foreign_awaits``.
"""

import weakref
from collections.abc import Coroutine
from inspect import CORO_CREATED, getcoroutinestate
from types import FrameType
from typing import Any, Final, NamedTuple

from flowactor.errors import ForeignAwait, WorkflowMisuse
from flowactor.levels import MISUSE_IS_EXPLAINED
from flowactor.workflow.engine.errors.tracebacks import location_of
from flowactor.workflow.guards.await_chains import LOOP_LIBRARIES, called_by_user, failed_call
from flowactor.workflow.guards.call_values import may_last
from flowactor.workflow.guards.foreign_advice import FIRST_REPLACEMENTS, USE_A_STEP, with_advice

CHECKED_IN_OLD_RUNS: Final = frozenset(
    {"start_child", "execute_child", "supervise", "Saga.step", "Promise.wait"}
    | {f"RunHandle.{name}" for name in ("signal", "update", "cancel", "terminate", "result")}
    | {f"ActorRef.{name}" for name in ("signal", "update", "query", "delete")}
)
"""The only functions of the workflow API that older runs check for a missing await."""


class _Suspect(NamedTuple):
    """A call without ``await``. If it ``may_last``, its value may exist for a while."""

    body: weakref.ref[Coroutine[Any, Any, Any]]
    may_last: bool
    text: str


class OldForgottenAwaits:
    """The calls without ``await`` in one older run. It replaces ``ForgottenAwaits`` there.

    A call is a mistake if the bytecode shows that its value is lost, and its coroutine is gone
    before it was awaited.
    """

    __slots__ = ("_is_checked", "_suspects")

    def __init__(self, level: int) -> None:
        self._is_checked: Final = level >= MISUSE_IS_EXPLAINED
        self._suspects: tuple[_Suspect, ...] = ()

    def watch(
        self, body: Coroutine[Any, Any, Any], name: str, kind: str, caller: FrameType
    ) -> None:
        """Note the call of ``name`` in the frame ``caller``, unless its value is used."""
        if self._is_checked and (lasts := may_last(caller)) is not None:
            text = (
                f"{location_of(caller, caller.f_lineno)} calls {kind}{name} without await, so it"
                f" never runs. Write: await {name}(...)"
            )
            self._suspects += (_Suspect(weakref.ref(body), lasts, text),)

    def error(self, result: object = None) -> WorkflowMisuse | None:
        """Return the error for a call that was destroyed, or returned as ``result``. Calls that may
        still be awaited are kept for the next check.
        """
        suspects = self._suspects
        self._suspects = ()
        for suspect in suspects:
            body = suspect.body()
            if body is None or body is result:
                return WorkflowMisuse(suspect.text)
            if suspect.may_last and getcoroutinestate(body) == CORO_CREATED:
                self._suspects += (suspect,)
        return None

    def at_end(self, _path: tuple[int, ...], result: object) -> WorkflowMisuse | None:
        """Like ``error``, for a task that returns."""
        return self.error(result)

    def at_interruption(self, _path: tuple[int, ...]) -> WorkflowMisuse | None:
        """A task that ends without a result is not checked."""
        return None

    def never_awaited(self) -> WorkflowMisuse | None:
        """Stored calls are not checked."""
        return None


def refusal(frame: FrameType | None, name: str) -> ForeignAwait:
    """The error for the foreign await of ``name`` at which ``frame`` waits."""
    file, line = ("?", 0) if frame is None else (frame.f_code.co_filename, frame.f_lineno)
    return _foreign_await(file, line, name)


def translated(error: BaseException, level: int) -> BaseException:
    """``error``, or a ``ForeignAwait`` if a library raised it because its loop is not running."""
    call = failed_call(error, level, called_by_user) if isinstance(error, RuntimeError) else None
    if call is None or not (call.called and call.is_from_library):
        return error
    explained = _foreign_await(call.frame.f_code.co_filename, call.line, call.called)
    explained.__cause__ = error
    return explained


def _foreign_await(file: str, line: int, name: str) -> ForeignAwait:
    library, _, last = name.rpartition(".")
    advice = FIRST_REPLACEMENTS.get(last) if library.partition(".")[0] in LOOP_LIBRARIES else None
    return ForeignAwait(with_advice(f"{file}:{line}", name, advice or USE_A_STEP))
