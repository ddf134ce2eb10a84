"""Lets clients read, write and watch the replicated variables that do not belong to a run."""

from collections.abc import Callable
from functools import partial
from typing import Any, Generic, TypeVar

from flowactor.client.connection.request_sender import RequestSender, expect
from flowactor.client.streams import VariableWatch
from flowactor.client.variable_values import Versioned, versioned
from flowactor.codec.changes.differences import noting_differences
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.declared_classes import declare
from flowactor.errors import NotFound, VersionMismatch
from flowactor.machine.replies import Done, Written
from flowactor.machine.requests import CompareAndSetVariable, WriteVariable
from flowactor.protocol.requests import ReadVariable, VariableView

T = TypeVar("T")


class ClusterVariable(Generic[T]):
    """A named, linearizable value; see ``Client.variable``."""

    def __init__(self, sender: RequestSender, name: str, value_type: type[T]) -> None:
        self.name = name
        self._sender = sender
        self._type: Any = value_type
        declare(value_type)

    async def get(self) -> T:
        """Read the value.

        Raises:
            NotFound: the variable was never set, or was deleted.
        """
        latest = await self.read()
        if latest.version == 0:
            raise NotFound(f"no variable {self.name!r}")
        value: Any = latest.value
        return value  # type: ignore[no-any-return]  # None is a value too, if T says so

    async def read(self) -> Versioned[T]:
        """Read the value and its version. The version is 0 if the variable does not exist."""
        answer = await self._sender.read(ReadVariable(self.name))
        return versioned(expect(answer, VariableView), self._type)

    async def set(self, value: T) -> int:
        """Set the value and return the new version."""
        answer = await self._sender.change(WriteVariable(self.name, self._encode(value)))
        return expect(answer, Written).version

    async def compare_and_set(self, expected: int, value: T) -> bool:
        """Set the value if the version is still ``expected`` (0: the variable does not exist).
        Returns whether it was set.
        """
        return bool(await self._set_if(expected, value))

    async def update(self, function: Callable[[T | None], T]) -> T:
        """Atomically replace the value with ``function(value)``, and return the new value.

        ``function`` receives None if the variable does not exist. If it raises an exception, the
        variable is not changed.

        Concurrent updates through the same node take turns, so ``function`` is usually called once.
        It is called again if the variable changed in the meantime, so it should have no side
        effects. That happens after a ``set``, after an update through another node, or if
        ``function`` takes more than half a second while other updates are waiting.

        Raises:
            InvalidInput: the stored value has a field that its class lacks, and ``function``
                returns a copy, which would erase that field.
        """
        while True:
            # The ticket identifies this update among those that wait for their turn on the node.
            ticket = self._sender.entropy.token_hex(8)
            try:
                answer = await self._sender.begin_update(self.name, ticket)
                view = expect(answer, VariableView)
                # ``found.kept`` collects the stored fields that the current classes lack.
                # ``replacement_of`` writes them back, and ``check`` raises if one would be lost.
                with noting_differences() as found:
                    latest = versioned(view, self._type)
                value = function(latest.value)
                where = f"variable {self.name!r}"
                encode = partial(self._encode, value)
                stored = view.value or b""
                data = payloads.replacement_of(stored, encode, self._type, where, found.kept)
                found.kept.check(where)
                if await self._store_if(latest.version, data):
                    return value
            except BaseException:
                self._sender.end_update(self.name, ticket)
                raise

    async def delete(self) -> bool:
        """Delete the variable. Returns False if it did not exist.

        If it is set again, its versions continue where they stopped, so a compare-and-set with a
        version from before the delete fails. The cluster keeps the name and version for that.
        """
        return expect(await self._sender.change(WriteVariable(self.name, None)), Done).changed

    def watch(self) -> VariableWatch[T]:
        """Yield the current value and then each new value, indefinitely. Intermediate values may be
        skipped, but the latest value is always delivered.
        """
        return VariableWatch(self._sender, self.name, self._type)

    async def _set_if(self, expected: int, value: T) -> int:
        """Return the new version, or 0 if the version was not ``expected``."""
        return await self._store_if(expected, self._encode(value))

    async def _store_if(self, expected: int, data: bytes) -> int:
        body = CompareAndSetVariable(self.name, expected, data)
        try:
            return expect(await self._sender.change(body), Written).version
        except VersionMismatch:
            return 0

    def _encode(self, value: T) -> bytes:
        where = f"variable {self.name!r}"
        data = payloads.for_request(payloads.encode_payload, value, self._type, where)
        payloads.check_collections(data, where)  # it would exhaust the memory of its readers
        return data
