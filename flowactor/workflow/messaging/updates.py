"""Declares update handlers: methods that change a run and answer their caller."""

import inspect
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Concatenate, Literal, ParamSpec, Protocol, Self, TypeVar, overload

from flowactor._support.lazy_annotations import read_signature
from flowactor.codec.old_wording import worded
from flowactor.errors import ConfigurationError, UpdateFailed
from flowactor.machine.commands import AnswerUpdate
from flowactor.machine.failures import Frame
from flowactor.workflow.definition import HandlerDefinition, HandlerKind, declare_handler
from flowactor.workflow.engine.context import inside
from flowactor.workflow.engine.errors.failures import decode_failure, summary
from flowactor.workflow.engine.readings import (
    recorded_error,
    recorded_result,
)
from flowactor.workflow.engine.signatures import looks_async

S = TypeVar("S")
P = ParamSpec("P")
C = TypeVar("C")
C_co = TypeVar("C_co", covariant=True)
Unfinished = Literal["cancel", "wait"]


class Update(Protocol[S, P, C_co]):
    """A method with ``@fa.update``. Inside its class it stays an ordinary method."""

    def __call__(self, owner: S, /, *args: P.args, **kwargs: P.kwargs) -> C_co: ...
    @overload
    def __get__(self, instance: None, owner: Any, /) -> Self: ...
    @overload
    def __get__(self, instance: object, owner: Any, /) -> Callable[P, C_co]: ...
    def validator(
        self, function: Callable[Concatenate[S, P], None], /
    ) -> Callable[Concatenate[S, P], None]:
        """Declare a plain method that refuses the update by raising an error. It takes the same
        arguments, must not change anything, and is not called in replays.
        """


class _Decorator(Protocol):
    def __call__(self, function: Callable[Concatenate[S, P], C], /) -> Update[S, P, C]: ...


@overload
def update(function: Callable[Concatenate[S, P], C], /) -> Update[S, P, C]: ...
@overload
def update(
    *, name: str | None = None, unfinished: Unfinished = "cancel", may_change: Iterable[str] = ()
) -> _Decorator: ...
def update(
    function: Any = None,
    /,
    *,
    name: str | None = None,
    unfinished: Unfinished = "cancel",
    may_change: Iterable[str] = (),
) -> Any:
    """Declare a method as an update handler. The caller receives its return value or exception, and
    the run continues either way.

    A synchronous method runs immediately. An async method runs as a branch and may await steps.

    When ``run`` has returned, new updates fail. If ``run`` raises an error, a handler in progress
    is cancelled at once, unless it has ``unfinished="wait"``.

    A validator is called twice. After a rejection by the first call, the update's id can be used
    again, unless the client had to resend its request. A rejection by the second call is recorded
    as the update's answer. The first call is skipped if the update comes from another run, starts
    its run, or is sent to a parked run.

    Args:
        function: the method, when used without parentheses.
        name: the name that callers use; defaults to the method's name.
        unfinished: what happens if the handler is still waiting when ``run`` ends. The run
            always lets it finish its steps, and wait for locks. With ``"cancel"``, any other wait
            is cancelled, and the caller gets ``UpdateFailed``. With ``"wait"`` the run stays open.
        may_change: parameters or fields that a deploy may change in the workflows that call this
            update. It works as in ``step``.

    Raises:
        ConfigurationError: ``function`` is not a method, or a setting is invalid.
    """
    if unfinished not in ("cancel", "wait"):
        raise ConfigurationError(
            f"unfinished is {unfinished!r}, {worded('but it must be')} 'cancel' or 'wait'"
        )

    def decorate(function: Any) -> Any:
        if not inspect.isfunction(function):
            raise ConfigurationError(f"@update decorates a method, not {function!r}")
        waits = unfinished == "wait"
        handler = declare_handler(
            HandlerKind.UPDATE, function, name, is_awaited=waits, may_change=may_change
        )
        vars(function)["validator"] = partial(_add_validator, handler)
        return function

    return decorate if function is None else decorate(function)


def _add_validator(handler: HandlerDefinition, function: Callable[..., None]) -> Any:
    """Implement ``@my_update.validator``: check ``function``, and attach it to the handler."""
    where = f"the validator of update {handler.name}"
    if not inspect.isfunction(function) or looks_async(function):
        raise ConfigurationError(f"{where} must be a plain method, because a validator cannot wait")
    if handler.validators:
        raise ConfigurationError(f"update {handler.name} already has a validator")
    if function.__name__ == handler.function.__name__:
        raise ConfigurationError(f"{where} would replace the update: give it another name")
    signature = handler.signature
    positional = [name for name in signature.names if name not in signature.keyword_only]
    try:
        read_signature(function).bind(None, *positional, **dict.fromkeys(signature.keyword_only))
    except TypeError:
        listed = ", ".join(("self", *signature.names))
        raise ConfigurationError(f"{where} must take the same arguments: ({listed})") from None
    handler.validators.append(function)
    return function


def result_of(
    answer: AnswerUpdate,
    name: str,
    result_type: Any,
    file_of: Callable[[Frame], str] = lambda frame: frame.file,
    *,
    keeps_type: bool = False,
) -> Any:
    """The value that an update returned. ``file_of`` is for ``decode_failure``, and ``keeps_type``
    for ``decode_payload``.

    Raises:
        UpdateFailed: the validator has refused the update, or its handler has failed.
    """
    if answer.failure is None:
        where = f"result of update {name}"
        return recorded_result(answer.result, result_type, where, keeps_type=keeps_type)
    how = "was refused" if answer.refused else "failed"
    error = UpdateFailed(f"update {name} {how}: {summary(answer.failure)}", answer.refused)
    if inside():
        raise error from recorded_error(answer.failure)
    raise error from decode_failure(answer.failure, file_of)
