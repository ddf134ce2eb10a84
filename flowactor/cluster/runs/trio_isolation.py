"""Calls workflow code with Trio out of reach.

An activation runs inside a Trio task of the node. If the code entered one of Trio's cancel scopes
and then waited for something durable, the scope would stay open in the node's task. So Trio is made
to believe that this thread runs no task. Everything that needs one then raises before it changes
anything, and the interpreter explains the error.

**Why.** The workflow scheduler can refuse a foreign ``await``, but it never sees a cancel scope.
``with trio.move_on_after(1): await fa.sleep(3)`` would leave a scope open in the calling task while
the run waits, and corrupt that task's state. A surrounding scope would detect this only afterwards,
without the line. Searching the source for ``trio`` would miss helpers and libraries.

**Costs.** This relies on Trio's private ``GLOBAL_RUN_CONTEXT``. If a release moves it, flowactor
refuses to start. Code that is called during an activation, such as a ``logging`` handler, cannot
use Trio either.

**Reconsider if** Trio offers a public way to leave a task.
"""

from collections.abc import Callable
from typing import Final, NoReturn, TypeVar, TypeVarTuple

import trio

# Trio has no public way to leave a task. If a release moves this name, flowactor must not start.
from trio._core._run import GLOBAL_RUN_CONTEXT

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class _NoRunner:
    """Replaces Trio's event loop in the thread's context."""

    def __getattr__(self, name: str) -> NoReturn:
        raise RuntimeError("Trio cannot be used from workflow code")


_NO_RUNNER: Final = _NoRunner()


# Trio asks its current task whether Ctrl-C may interrupt it. Without a task, this line says yes.
@trio.lowlevel.disable_ki_protection
def without_trio(function: Callable[[*Ts], T], /, *args: *Ts) -> T:
    """Return ``function(*args)``, called without access to any task, nursery or clock of Trio.

    ``trio.run`` is refused, too: a second event loop would block this thread and stop the node.
    """
    context = vars(GLOBAL_RUN_CONTEXT)
    saved = context.copy()
    context.clear()
    context["runner"] = _NO_RUNNER
    try:
        return function(*args)
    finally:
        context.clear()
        context.update(saved)
