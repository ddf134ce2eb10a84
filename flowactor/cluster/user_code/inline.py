"""Runs workflow code directly in the engine's event loop, instead of in a separate thread.

Simulations and tests with a mock clock use this. Each request is answered before ``submit``
returns.
"""

from collections.abc import Callable, Hashable, Iterable
from typing import Final, TypeVar, TypeVarTuple

from flowactor.cluster.user_code.hosted_actor import hosted
from flowactor.cluster.user_code.hosted_run import HostedRun
from flowactor.cluster.user_code.interface import CodeSource, OnAnswer, Request, RunCode, Ticket

R = TypeVar("R")
T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class InlineCode:
    """A ``UserCode`` in this thread. Errors that are bugs are raised by ``submit``."""

    blocked_threads = 0

    def open(self, source: CodeSource, on_answer: OnAnswer) -> RunCode:
        """See ``UserCode``."""
        return _InlineRun(hosted(source), on_answer)

    def in_engine(self, function: Callable[[*Ts], T], /) -> Callable[[*Ts], T]:
        """See ``UserCode``."""
        return function

    async def call(self, function: Callable[[*Ts], T], /, *args: *Ts) -> T:
        """See ``UserCode``."""
        return function(*args)

    async def replay(
        self,
        key: Hashable,  # noqa: ARG002
        function: Callable[[Iterable[R]], T],
        rows: Iterable[R],
    ) -> T:
        """See ``UserCode``."""
        return function(rows)


class _InlineRun:
    __slots__ = ("_on_answer", "_run")

    def __init__(self, run: HostedRun, on_answer: OnAnswer) -> None:
        self._run: Final = run
        self._on_answer: Final = on_answer

    def submit(self, ticket: Ticket, request: Request) -> None:
        answer = self._run.handle(ticket, request)
        if answer is not None:
            self._on_answer(ticket, answer)

    def close(self) -> None:
        self._run.close()
