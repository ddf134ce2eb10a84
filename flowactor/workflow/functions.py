"""Workflows that are plain async functions, and the types by which callers accept them."""

import functools
import sys
from collections.abc import Awaitable, Callable, Coroutine
from typing import (
    Any,
    Concatenate,
    Final,
    Generic,
    ParamSpec,
    TypeAlias,
    TypeVar,
    TypeVarTuple,
    cast,
)

from flowactor.errors import WorkflowMisuse
from flowactor.workflow.engine.context import inside
from flowactor.workflow.guards.awaits import watched

P = ParamSpec("P")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)
Ts = TypeVarTuple("Ts")


class InlineCall(Awaitable[R_co]):
    """The static type of a call of a ``WorkflowFunction``. At run time the call is a coroutine.

    A type of its own lets type checkers tell ``greet`` from ``Greeter.run``, whose first parameter
    is ``self``, and so check the arguments of ``client.start`` for both.
    """


Startable: TypeAlias = Callable[[Any, *Ts], Coroutine[Any, Any, R]] | Callable[[*Ts], InlineCall[R]]
"""The ``run`` of a workflow, or a workflow function, that takes ``*Ts`` and returns ``R``."""


class WorkflowFunction(Generic[P, R]):
    """An async function that ``@workflow`` has declared as a workflow.

    Pass it wherever a workflow is expected: ``fa.run(greet, "Ada")``, ``fa.App([greet])``,
    ``client.start(greet, "Ada")`` or ``fa.execute_child(greet, "Ada")``. Inside another workflow,
    ``await greet("Ada")`` runs the function as a part of the calling run, like any helper function.

    Attributes:
        name: the workflow type.
        function: the undecorated function.
        run: the same workflow in the form used for workflow classes:
            ``client.start(greet.run, "Ada")``.
    """

    def __init__(self, function: Callable[P, Coroutine[Any, Any, R]], name: str) -> None:
        async def run(_: Any, /, *args: P.args, **kwargs: P.kwargs) -> R:
            return await self(*args, **kwargs)

        functools.update_wrapper(self, function)
        run.__qualname__ = f"{function.__qualname__}.run"
        self.name: Final = name
        self.function: Final = function
        self.run: Final[Callable[Concatenate[Any, P], Coroutine[Any, Any, R]]] = run

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> InlineCall[R]:
        name = self.function.__name__
        if not inside():
            if sys.is_finalizing():  # Python is closing suspended workflow code, as in ``Step``
                raise GeneratorExit
            raise WorkflowMisuse(
                f"{name} is a workflow, so it needs a node to run on: write fa.run({name}, ...) in"
                f" a script, or client.execute({name}, ...) if you have a client"
            )
        body = self.function(*args, **kwargs)
        # ``watched`` detects a caller that forgets to await the coroutine.
        return cast("InlineCall[R]", watched(body, name, sys._getframe(1), "workflow "))  # noqa: SLF001

    def __repr__(self) -> str:
        return f"<workflow {self.name}>"


WorkflowType: TypeAlias = type[object] | WorkflowFunction[..., Any]
"""The result of ``@workflow``: a class or a function."""
