"""Finds steps that workflow code calls without ``await``. Such a call only makes a coroutine: the
step never runs, and nobody notices.

The bytecode tells whether the caller drops the value, as in ``notify(order)``, takes it for true,
as in ``if is_paid(order):``, or stores it in a variable that is never read. The coroutine must also
be gone before it was awaited: ``calls.extend(map(notify, orders))`` keeps it for later.
"""

import dis
import functools
import sys
import weakref
from collections.abc import Callable, Container, Coroutine, Mapping
from inspect import CO_COROUTINE, CORO_CREATED, getcoroutinestate
from itertools import pairwise
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple, TypeVar, cast

from flowactor.errors import WorkflowMisuse
from flowactor.workflow.context import ACTIVE
from flowactor.workflow.tracebacks import place_of

__all__ = ["ForgottenAwaits", "must_await"]

F = TypeVar("F", bound=Callable[..., Coroutine[Any, Any, Any]])

_TESTS: Final = frozenset({"POP_TOP", "TO_BOOL", "UNARY_NOT"})
"""Instructions after a call that end the use of its value. So do conditional jumps."""
_LOSSES: Final[dict[CodeType, Mapping[int, bool]]] = {}
"""Bounded by the functions of the program."""


class _Suspect(NamedTuple):
    """A call without ``await``. If it ``may_last``, its value may exist for a while."""

    body: weakref.ref[Coroutine[Any, Any, Any]]
    may_last: bool
    text: str


class ForgottenAwaits:
    """The calls of one run whose value is probably lost."""

    __slots__ = ("_suspects",)

    def __init__(self) -> None:
        self._suspects: tuple[_Suspect, ...] = ()

    def called(
        self, step: str, body: Coroutine[Any, Any, Any], caller: FrameType, kind: str = "step "
    ) -> None:
        """Workflow code has called a step, which gives it ``body`` to await."""
        may_last = _losses(caller.f_code).get(caller.f_lasti)
        if may_last is not None:
            text = (
                f"{place_of(caller, caller.f_lineno)} calls {kind}{step} without await, so it never"
                f" runs. Write: await {step}(...)"
            )
            self._suspects += (_Suspect(weakref.ref(body), may_last, text),)

    def error(self, result: object = None) -> WorkflowMisuse | None:
        """The error for a call whose value is gone since the last time, if any. ``result`` is that
        of a task which has ended.
        """
        if not self._suspects:
            return None
        suspects, self._suspects = self._suspects, ()
        for suspect in suspects:
            body = suspect.body()
            if body is None or body is result:
                return WorkflowMisuse(suspect.text)
            if suspect.may_last and getcoroutinestate(body) == CORO_CREATED:
                self._suspects += (suspect,)
        return None


def must_await(function: F) -> F:
    """Decorates an async function of the API whose effect would be lost without ``await``."""

    @functools.wraps(function)
    def call(*args: Any, **kwargs: Any) -> Coroutine[Any, Any, Any]:
        body = function(*args, **kwargs)
        if ACTIVE.scheduler is not None:
            caller = sys._getframe(1)  # noqa: SLF001
            ACTIVE.scheduler.forgotten.called(function.__name__, body, caller, kind="")
        return body

    return cast("F", call)


def _losses(code: CodeType) -> Mapping[int, bool]:
    """The offsets at which a call is under way whose value is lost, and whether it may last: in a
    variable that is never read, or as the result of an async function.
    """
    losses = _LOSSES.get(code)
    if losses is None:
        steps = list(dis.get_instructions(code))
        read = {name for step in steps if "LOAD" in step.opname for name in _read(step)}
        losses = _LOSSES[code] = {
            offset: may_last
            for one, following in pairwise(steps)
            if one.opname.startswith("CALL")
            and (may_last := _loss(code, following, read)) is not None
            for offset in range(one.offset, following.offset, 2)
        }
    return losses


def _loss(code: CodeType, following: dis.Instruction, read: Container[str]) -> bool | None:
    """Whether the value may last that this instruction gets. None if it is used."""
    name = following.opname
    if name in _TESTS or ("JUMP" in name and "_IF_" in name and not name.endswith("NONE")):
        return False
    is_unread = name.startswith("STORE_FAST") and _names(following)[0] not in read
    is_result = name == "RETURN_VALUE" and code.co_flags & CO_COROUTINE
    return True if is_unread or is_result else None


def _names(step: dis.Instruction) -> tuple[Any, ...]:
    """The variables of an instruction. Python joins some that store one and load another."""
    return step.argval if isinstance(step.argval, tuple) else (step.argval,)


def _read(step: dis.Instruction) -> tuple[Any, ...]:
    if not step.opname.endswith(("_FAST", "_CHECK", "_CLEAR", "_BORROW", "_DEREF", "_CLOSURE")):
        return ()
    names = _names(step)
    return names[1:] if step.opname.startswith("STORE") else names
