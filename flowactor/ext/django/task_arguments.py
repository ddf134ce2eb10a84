"""Tells whether a task's arguments fit its parameters, without calling it.

During a deploy, a web process may enqueue a task with a parameter that a node does not know yet.
Such a task must wait for the new code. But a call that is simply wrong must fail, because no deploy
will help. To tell the two apart, ``enqueue`` checks the call against its own version of the task,
and notes a misfit in the run's context.

A decorator hides the parameters behind ``*args`` and ``**kwargs``, and may add or consume
arguments. So for a decorated task, only an actual call shows for certain whether they fit.
"""

import functools
import inspect
import traceback
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ContextDecorator, nullcontext
from types import FunctionType
from typing import Any, Final

import flowactor as fa
from flowactor.ext.django.framework import Task
from flowactor.ext.django.transactions import once
from flowactor.tasks.adapters import MISFIT_KEY

_TRANSPARENT: Final = {wrap(lambda: None).__code__ for wrap in (once, ContextDecorator())}
"""The wrappers that are known to leave the arguments alone: ``once`` and ``transaction.atomic``."""


def misfit(task: "Task[..., Any]", args: Sequence[Any], kwargs: Mapping[str, Any]) -> str:
    """Return why the task certainly cannot take these arguments, or an empty string."""
    outer, _ = _signatures(task.func)
    return _binding_error(outer.bind, task, args, kwargs)


def form_of(args: Sequence[Any], kwargs: Mapping[str, Any]) -> str:
    """Describe all that ``misfit`` looks at in the arguments."""
    return repr((len(args), sorted(kwargs)))


def may_misfit(task: "Task[..., Any]", args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
    """True if the arguments do not fit, or only fit if a decorator consumes some of them."""
    return bool(misfit(task, args, kwargs)) or _has_surplus(task, args, kwargs)


def noting_misfit(
    task: "Task[..., Any]", args: Sequence[Any], kwargs: Mapping[str, Any]
) -> AbstractContextManager[None]:
    """Return the context in which to start the task's run."""
    if may_misfit(task, args, kwargs):
        return fa.context({MISFIT_KEY: task.module_path})
    return nullcontext()


def is_refusal_of_arguments(
    error: BaseException, task: "Task[..., Any]", args: Sequence[Any], kwargs: Mapping[str, Any]
) -> bool:
    """True if the function behind a decorator has refused the arguments, and so has not run."""
    if not (isinstance(error, TypeError) and _has_surplus(task, args, kwargs)):
        return False
    function = inspect.unwrap(task.func)
    # Python names the function when it refuses arguments, but never enters its frame.
    entered = [frame.f_code for frame, _ in traceback.walk_tb(error.__traceback__)]
    return str(error).startswith(f"{function.__qualname__}()") and function.__code__ not in entered


def _has_surplus(task: "Task[..., Any]", args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
    """True if the function behind a decorator has no parameter for one of the arguments."""
    _, inner = _signatures(task.func)
    return inner is not None and bool(_binding_error(inner.bind_partial, task, args, kwargs))


def _binding_error(
    bind: Callable[..., object],
    task: "Task[..., Any]",
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
) -> str:
    """Return the message with which a signature's ``bind`` refuses the arguments, or ""."""
    context = [None] if task.takes_context else []
    try:
        bind(*context, *args, **kwargs)
    except TypeError as error:
        return str(error)
    return ""


@functools.cache
def _signatures(function: Any) -> tuple[inspect.Signature, inspect.Signature | None]:
    """Return the signatures of the outermost wrapper and of the innermost function.

    Wrappers in ``_TRANSPARENT`` are skipped. The second signature is None if no wrapper is left, or
    if the wrapped object is not a Python function.
    """
    while getattr(function, "__code__", None) in _TRANSPARENT:
        function = function.__wrapped__
    inner = inspect.unwrap(function)
    is_wrapper = inner is not function and inspect.isfunction(inner)
    return _own_signature(function), _own_signature(inner) if is_wrapper else None


def _own_signature(function: Any) -> inspect.Signature:
    """Inspect a bare copy, which has neither ``__wrapped__`` nor annotations. Python 3.14 would
    evaluate the annotations, and fail at a name that is imported only for type checkers.
    """
    if not inspect.isfunction(function):
        return inspect.signature(lambda *_args, **_kwargs: None)
    bare = FunctionType(function.__code__, {}, None, function.__defaults__, function.__closure__)
    bare.__kwdefaults__ = function.__kwdefaults__
    return inspect.signature(bare)
