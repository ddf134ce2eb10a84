"""Lets the functions that workflow code calls find the scheduler of their run.

The current scheduler is set during one activation or query, and never across an ``await`` of the
node's event loop. The interpreter is synchronous, so one slot serves all runs of a thread. Step
bodies in other threads do not see it.
"""

import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, Protocol, TypeVar, TypeVarTuple

from flowactor.codec.payloads import context as payload_context
from flowactor.errors import WorkflowMisuse

if TYPE_CHECKING:
    from flowactor.workflow.engine.scheduler import Scheduler


T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class CallUserCode(Protocol):
    """The hook through which a driver calls user code: it calls ``function`` and returns the
    result.

    A driver that runs in an event loop must hide the loop during the call, so that the code can
    neither use it nor leave anything open in it.
    """

    def __call__(self, function: Callable[[*Ts], T], /, *args: *Ts) -> T: ...


def call_directly(function: Callable[[*Ts], T], /, *args: *Ts) -> T:
    """The ``CallUserCode`` of a driver without an event loop."""
    return function(*args)


class _Active(Protocol):
    scheduler: "Scheduler | None"


ACTIVE: Final[_Active] = payload_context.ACTIVE
"""Local to a thread. The codec holds it, because it follows the level of the active run."""


def is_ctrl_c(error: BaseException) -> bool:
    """True if the error is meant for the process. Python raises it in the main thread alone, so in
    other threads the code has raised it itself.
    """
    in_main_thread = threading.current_thread() is threading.main_thread()
    return in_main_thread and isinstance(error, KeyboardInterrupt)


def inside() -> bool:
    """True while workflow code runs."""
    return ACTIVE.scheduler is not None


def current(what: str) -> "Scheduler":
    """The scheduler of the calling code.

    Raises:
        WorkflowMisuse: no workflow code is running; the message names ``what`` was called.
        GeneratorExit: the run is being removed from memory, so its suspended code must end.
    """
    scheduler = ACTIVE.scheduler
    if scheduler is None:
        raise WorkflowMisuse(
            f"{what} works only inside a workflow's run and handlers, not in a step or a client"
        )
    if scheduler.disposed:
        scheduler.end_task()
    return scheduler
