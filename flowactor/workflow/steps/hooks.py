"""The hooks of ``App(around=)``: context managers that surround steps, runs and handlers.

An app with hooks keeps its own copies of the workflow definitions, which carry the hooks to the
interpreter. Built-in actors have neither hooks nor a context.
"""

import inspect
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, Literal, TypeVar

from attrs import frozen

from flowactor._support.lazy_annotations import read_signature
from flowactor.errors import ConfigurationError, WorkflowMisuse

T = TypeVar("T")

InvocationKind = Literal["step", "run", "signal", "update"]


@frozen
class Invocation:
    """The code that a hook of ``App(around=)`` is about to surround.

    Attributes:
        kind: ``"step"``, ``"run"``, ``"signal"`` or ``"update"``. For any kind but ``"step"``, the
            hook is workflow code: it must be deterministic, and it runs again in replays.
        name: the name of the step, the workflow type or the handler.
        is_async: the code is an async function. Around an async step, a hook may return an async
            context manager.
    """

    kind: InvocationKind
    name: str
    is_async: bool = False


Hook = Callable[[Invocation], AbstractContextManager[object] | AbstractAsyncContextManager[object]]


def checked_hooks(given: object) -> tuple[Hook, ...]:
    """Return the hooks of ``App(around=)``.

    Raises:
        ConfigurationError: it is not a list of functions that return a context manager.
    """
    if isinstance(given, str) or not isinstance(given, Iterable):
        raise ConfigurationError(
            f"App: around is {given!r:.80}, but it must be a list of functions: write around=[hook]"
        )
    hooks = tuple(given)
    for hook in hooks:
        if problem := _problem_of(hook):
            raise ConfigurationError(
                f"App: the hook {_name_of(hook)} {problem}. A hook takes one argument, a"
                " fa.Invocation, and returns a context manager: write a generator function, and"
                " decorate it with @contextlib.contextmanager"
            )
    return hooks


def surrounds_runs(hooks: Iterable[Hook]) -> bool:
    """True if one of these hooks may act on workflow code. Some integrations only act on steps."""
    return not all(getattr(hook, "__flowactor_steps_only__", False) for hook in hooks)


def _problem_of(hook: Any) -> str:
    """Say why an object cannot be a hook. Returns an empty string if it can."""
    if not callable(hook) or (not isinstance(hook, type) and hasattr(hook, "__enter__")):
        return "is not a function"
    kinds = (inspect.isgeneratorfunction, inspect.isasyncgenfunction, inspect.iscoroutinefunction)
    if any(is_kind(hook) for is_kind in kinds):
        return "does not return a context manager"
    try:
        read_signature(hook).bind(None)
    except TypeError:
        return "cannot be called with one argument"
    except ValueError:  # it has no signature
        return ""
    return ""


def call_in_hooks(hooks: Sequence[Hook], call: Invocation, function: Callable[[], T]) -> T:
    """Call ``function`` inside the hooks. The first hook is the outermost.

    Raises:
        WorkflowMisuse: a hook has swallowed an exception, or did not return a context manager.
    """
    if not hooks:
        return function()
    errors: list[BaseException] = []
    try:
        with _plain_manager(hooks[0], call, hooks[0](call)), _Noting(errors):
            return call_in_hooks(hooks[1:], call, function)
        # This is reached only if the hook has suppressed an exception.
        raise _swallowed(hooks[0], call, errors[0]) from errors[0]
    finally:
        errors.clear()  # the traceback of the error refers to this frame


async def await_in_hooks(
    hooks: Sequence[Hook], call: Invocation, function: Callable[[], Awaitable[T]]
) -> T:
    """Like ``call_in_hooks``, for an async function."""
    if not hooks:
        return await function()
    manager = hooks[0](call)
    errors = list[BaseException]()
    try:
        if call.kind == "step" and isinstance(manager, AbstractAsyncContextManager):
            async with manager:
                with _Noting(errors):
                    return await await_in_hooks(hooks[1:], call, function)
        else:
            with _plain_manager(hooks[0], call, manager), _Noting(errors):
                return await await_in_hooks(hooks[1:], call, function)
        raise _swallowed(hooks[0], call, errors[0]) from errors[0]
    finally:
        errors.clear()  # the traceback of the error refers to this frame


@frozen
class _Noting:
    """Remembers the exception that leaves the block, in case a hook swallows it."""

    errors: list[BaseException]

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if error is not None:
            self.errors.append(error)


def _plain_manager(hook: Hook, call: Invocation, manager: object) -> AbstractContextManager[object]:
    if isinstance(manager, AbstractContextManager):
        return manager
    raise WorkflowMisuse(
        f"the hook {_name_of(hook)} returned {type(manager).__name__} for {call.kind} {call.name},"
        " but it must return a context manager, such as contextlib.nullcontext(). An async"
        " context manager works only around an async step"
    )


def _swallowed(hook: Hook, call: Invocation, error: BaseException) -> WorkflowMisuse:
    return WorkflowMisuse(
        f"the hook {_name_of(hook)} swallowed {type(error).__name__} in {call.kind} {call.name},"
        " which therefore has no result. Re-raise the exception, or raise another one"
    )


def _name_of(hook: object) -> str:
    return str(getattr(hook, "__qualname__", type(hook).__name__))
