"""The nodes and workers of this process, through which ``enqueue`` reaches their cluster.

These are globals and not context variables, because a web server handles its requests in other
threads and contexts than the one that has started the node.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from attrs import field, frozen

from flowactor._support.fork_safety import FORKS, notice_fork
from flowactor._support.under_test import is_inside_a_test
from flowactor._support.weak_registry import WeakRegistry
from flowactor.transport.contacts import Contact
from flowactor.workflow import App

if TYPE_CHECKING:
    from flowactor.client.client import Client


@frozen(eq=False)
class Host:
    """A running node or worker.

    Attributes:
        contact: for a forked child, which cannot use ``client``.
        is_from_test: a test or a fixture has started it, rather than the import of a module.
    """

    app: App
    client: "Client"
    contact: Contact
    is_from_test: bool
    _fork_depth: int = field(init=False, factory=lambda: FORKS.depth)

    @property
    def is_inherited(self) -> bool:
        """True in a forked child."""
        notice_fork()
        return self._fork_depth != FORKS.depth


HOSTS: Final[list[Host]] = []
"""In the order of their starts."""


@frozen(eq=False)
class OnDemand:
    """A shared ``sync.Node``, which each process starts when it first needs the node.

    Attributes:
        start: starts the node, and returns True, unless the program has stopped it.
    """

    app: App
    start: Callable[[], bool]


ON_DEMAND: Final[WeakRegistry[OnDemand]] = WeakRegistry()
"""Each node keeps its own entry alive."""


@contextmanager
def hosting(
    app: App, client: "Client", contact: Contact, *, is_from_test: bool = False
) -> Iterator[None]:
    """List a node or worker in ``HOSTS`` during the block."""
    host = Host(app, client, contact, is_from_test or is_inside_a_test())
    HOSTS.append(host)
    try:
        yield
    finally:
        HOSTS.remove(host)
