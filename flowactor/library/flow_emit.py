"""Lets a node pass values on while it keeps working."""

import contextvars
from collections.abc import Callable
from typing import Any, Final

from flowactor.library.flow_edges import Transition

EMIT: Final[contextvars.ContextVar[Callable[[Transition[Any]], None]]] = contextvars.ContextVar(
    "flowactor_flow_emit"
)
"""Set by the run of the flow for each piece of work."""


def pass_on(transition: Transition[Any]) -> None:
    """Pass values on now. The calling node keeps working."""
    EMIT.get()(transition)
