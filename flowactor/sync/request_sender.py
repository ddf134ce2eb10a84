"""Sends requests from threads without an event loop.

Most modules of this package are generated from the modules of the same name in
``flowactor.client``: run ``python -m tests.sync.generate`` after changing those. Code that must run
in the connection's event loop, such as a retry loop, belongs in a module that is not converted,
such as ``client.calls.results``, and is called through ``RequestSender.run``.

Encoding, decoding and users' classes run in the caller's thread. ``KeyboardInterrupt`` ends the
wait and cancels the request.

**Rejected alternatives.**

- *Wrappers created at run time.* Type checkers and editors would see neither arguments nor results.
- *A second implementation over blocking sockets.* Retries, sessions and failover would exist twice.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Concatenate, Final, ParamSpec, TypeVar

from flowactor.client.connection.request_sender import RequestSender, request_span
from flowactor.client.connection.system import SystemEntropy
from flowactor.errors import FlowactorError
from flowactor.ports import Entropy
from flowactor.protocol.calls import CheckCall
from flowactor.protocol.requests import Answer, Mutation, Read
from flowactor.workflow.guards.outside_effects import refuse_in_workflow

P = ParamSpec("P")
T = TypeVar("T")

_CHANGES: Final = Mutation | CheckCall
"""``CheckCall`` only reads, but it is the first request of a debounce."""


class BlockingSender:
    """A ``RequestSender`` whose methods wait.

    Args:
        sender: returns the connection's sender, which lives in another thread. Called for each
            request.
        entropy: creates ids. The default is the randomness of the operating system.

    Attributes:
        app: as in ``RequestSender``.
        on_change: called in the caller's thread before each request that changes something.
    """

    def __init__(self, sender: Callable[[], RequestSender], entropy: Entropy | None = None) -> None:
        self.entropy: Final[Entropy] = entropy or SystemEntropy()
        self._sender: Final = sender
        self.on_change: Callable[[], None] | None = None

    @property
    def timeout(self) -> float:
        """The limit of each call, in seconds."""
        return self._sender().timeout

    def run(
        self,
        function: Callable[Concatenate[RequestSender, P], Awaitable[T]],
        *args: P.args,
        **options: P.kwargs,
    ) -> T:
        """See ``RequestSender``."""
        if any(isinstance(each, _CHANGES) for each in args):
            refuse_in_workflow()
            if self.on_change is not None:
                self.on_change()
        return self._sender().run_blocking(function, *args, **options)

    def read(self, body: Read, *, wait_seconds: float = 0.0) -> Answer:
        """See ``RequestSender``."""
        with request_span(body, self.entropy):
            return self.run(RequestSender.send_read, body, wait_seconds)

    def change(self, body: Mutation) -> Answer:
        """See ``RequestSender``."""
        with request_span(body, self.entropy) as trace:
            return self.run(RequestSender.send_change, body, trace)

    def begin_update(self, name: str, ticket: str) -> Answer:
        """See ``RequestSender``."""
        return self.run(RequestSender.send_begin_update, name, ticket)

    def end_update(self, name: str, ticket: str) -> None:
        """See ``RequestSender``."""
        with suppress(FlowactorError):  # without a connection, the turn expires
            self._sender().end_update(name, ticket)
