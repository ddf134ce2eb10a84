"""Records a client's calls on variables, for the linearizability checker."""

from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeVar

from attrs import evolve

from flowactor.client import Client
from flowactor.client.cluster_variable import ClusterVariable
from flowactor.client.variable_values import Versioned
from flowactor.codec.payloads.api import decode_payload
from flowactor.errors import FlowactorError
from flowactor.simulation.checks.clients import Deleted, Held, Mismatched, ObservedCall, Wrote

T = TypeVar("T")
_Answer = Held | Wrote | Deleted | Mismatched


class RecordedVariable(ClusterVariable[int]):
    """A variable that adds each of its calls to ``history``, unless the call certainly had no
    effect. Each attempt of an ``update`` is recorded as a read and a compare-and-set.

    Args:
        client: makes the calls.
        name: the name of the variable.
        caller: the number of the client, and the number of its request.
        history: the calls of all clients.
        now_ns: returns the virtual time.

    Attributes:
        answer: the answer to the latest call.
    """

    def __init__(
        self,
        client: Client,
        name: str,
        caller: tuple[int, int],
        history: list[ObservedCall],
        now_ns: Callable[[], int],
    ) -> None:
        super().__init__(client._sender, name, int)  # noqa: SLF001  # as ``Client.variable`` does
        self.answer: _Answer | None = None
        self._caller: Final = caller
        self._history: Final = history
        self._now_ns: Final = now_ns
        self._update_ns = 0  # when the latest ``update`` began
        self._seen: list[int | None] = []  # what the function of an update has just received

    async def read(self) -> Versioned[int]:
        """See ``ClusterVariable``."""
        invoked_ns = self._now_ns()
        versioned = await super().read()
        self._record_read(invoked_ns, Held(versioned.value, versioned.version))
        return versioned

    async def set(self, value: int) -> int:
        """See ``ClusterVariable``."""
        return await self._change("write", (value,), super().set(value), Wrote)

    async def delete(self) -> bool:
        """See ``ClusterVariable``."""
        return await self._change("delete", (), super().delete(), Deleted)

    async def _store_if(self, expected: int, data: bytes) -> int:
        """Record a compare-and-set. Within an ``update``, first record the read it is based on."""
        if self._seen:
            self._record_read(self._update_ns, Held(self._seen.pop(), expected))
        return await self._change(
            "compare_and_set",
            (expected, decode_payload(data, int, self.name)),
            super()._store_if(expected, data),
            lambda version: Wrote(version) if version else Mismatched(),
        )

    async def update(self, function: Callable[[int | None], int]) -> int:
        """See ``ClusterVariable``."""

        def noting(value: int | None) -> int:
            self._seen.append(value)
            return function(value)

        self._update_ns = self._now_ns()
        return await super().update(noting)

    def _record_read(self, invoked_ns: int, versioned: Held) -> None:
        self.answer = versioned
        self._history.append(
            ObservedCall(
                *self._caller, self.name, "read", (), invoked_ns, self._now_ns(), versioned
            )
        )

    async def _change(
        self,
        what: str,
        arguments: tuple[Any, ...],
        call: Awaitable[T],
        to_answer: Callable[[T], _Answer],
    ) -> T:
        """Record the call as unanswered first, because its process may never run again."""
        unanswered = ObservedCall(*self._caller, self.name, what, arguments, self._now_ns())
        self._history.append(unanswered)
        try:
            result = await call
        except FlowactorError as error:
            if not error.outcome_unknown:
                self._history.remove(unanswered)
            raise
        self.answer = to_answer(result)
        answered = evolve(unanswered, returned_ns=self._now_ns(), answer=self.answer)
        self._history[self._history.index(unanswered)] = answered
        return result
