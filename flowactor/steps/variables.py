"""Gives all steps of a node or worker the same context variables.

A step can be started by any task or callback of the node, for example when another step frees a
slot. So it must not inherit its variables from the code that starts it.
"""

from contextvars import Context, copy_context
from typing import Final

import sniffio

from flowactor.workflow.steps.lifespans import shared_resources


class StepVariables:
    """The context variables of the code that creates this object, and the resources that are shared
    there. The lifespan of those resources may be entered later.
    """

    def __init__(self) -> None:
        self.resources: Final = shared_resources()
        self._program: Final = copy_context()
        # AnyIO names the program's event loop here, but a step may run in another kind of loop.
        self._program.run(sniffio.current_async_library_cvar.set, None)

    def of_program(self) -> Context:
        """Return a new context in which to enter a lifespan or to share other resources."""
        return self._program.copy()

    def for_step(self) -> Context:
        """Return a new context that also has the resources and the lifespan's variables."""
        context = self.of_program()
        context.run(self.resources.share)
        return context
