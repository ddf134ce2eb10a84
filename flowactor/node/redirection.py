"""Lets a test change the settings of nodes that the program under test creates itself.

This is a global and not a context variable, because test clients and fixtures run the lifespan of
a web app in other threads and contexts.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Final, Protocol

from flowactor._support.weak_registry import WeakRegistry
from flowactor.node_config import NodeConfig
from flowactor.ports import Clock
from flowactor.workflow import App

if TYPE_CHECKING:
    from flowactor.node import Node


class Redirection(Protocol):
    """Applies to every node that starts without a ``World`` of its own."""

    @property
    def clock(self) -> Clock:
        """The clock of these nodes."""

    def settings(self, app: App, config: NodeConfig) -> tuple[App, NodeConfig]:
        """Return what a node uses instead of its own app and settings."""

    def serving(self, node: "Node") -> AbstractContextManager[None]:
        """Entered in the event loop of a node, from before it starts until it has stopped."""

    def at_end(self, callback: Callable[[], None]) -> None:
        """Call a function when the redirection ends."""


class _Redirections:
    """The state of this process.

    Attributes:
        active: the redirection that applies to nodes that start now.
        unredirected: the nodes that are running with their own settings.
    """

    def __init__(self) -> None:
        self.active: Redirection | None = None
        self.unredirected: Final[WeakRegistry[Node]] = WeakRegistry()


REDIRECTIONS: Final = _Redirections()
