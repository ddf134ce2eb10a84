"""``Exchange``: one request, as an operation sees it."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

import anyio.to_thread
from attrs import frozen

from flowactor.client import Client
from flowactor.client.calls.encoded import EncodedCalls
from flowactor.codec.json.api import from_api_json
from flowactor.codec.payloads import api as payloads
from flowactor.errors import InvalidInput
from flowactor.limits import API_INLINE_BYTES_MAX
from flowactor.machine.values.fingerprints import fingerprint_of
from flowactor.web.http_api.parameters import Parameter
from flowactor.workflow import attach_context
from flowactor.workflow.engine.signatures import Signature


@frozen(eq=False)
class Exchange:
    """A request whose caller and parameters have been checked.

    Attributes:
        client: has the rights of the caller.
        values: the value of each parameter of the operation.
        body: the text of the body. It is empty if there is none.
        while_allowed: does some work for the caller. It raises ``Unauthenticated`` instead as soon
            as the caller has lost its rights.
    """

    client: Client
    values: Mapping[Parameter, Any]
    body: str
    while_allowed: Callable[[Callable[[], Awaitable[Any]]], Awaitable[Any]]

    def __getitem__(self, parameter: Parameter) -> Any:
        return self.values.get(parameter)

    @property
    def calls(self) -> EncodedCalls:
        return EncodedCalls(self.client)

    def named(
        self, hints: Mapping[str, Any], defaults: Mapping[str, Any], where: str
    ) -> dict[str, Any]:
        """Decode a body that has values by name. Those with ``defaults`` may be missing.

        Raises:
            InvalidInput: names the field that is wrong.
        """
        given = payloads.parse_json(self.body, "the body") if self.body else {}
        listed = f"the parameters are: {', '.join(hints)}" if hints else "there are no parameters"
        if not isinstance(given, dict):
            raise InvalidInput(f"{where}: send a JSON object with the arguments by name; {listed}")
        for name in given:
            if name not in hints:
                raise InvalidInput(f"{where}: unknown parameter {name!r:.80}; {listed}")
        for name in hints:
            if name not in given and name not in defaults:
                raise InvalidInput(f"{where}: $.{name} is missing")
        return {name: from_api_json(given[name], hints[name], where, f"$.{name}") for name in given}

    async def arguments(self, signature: Signature) -> bytes:
        """Encode the body as the arguments of a function, together with the current context.

        Raises:
            InvalidInput: names the field that is wrong.
        """

        def encode() -> bytes:
            values = self.named(signature.hints, signature.defaults, signature.where)
            return payloads.for_request(signature.encode, (), values)

        return attach_context(await self._read_body(encode))

    async def fingerprint(self) -> bytes:
        """Hash a body that ``arguments`` has accepted, to detect a reused idempotency key."""
        return await self._read_body(partial(fingerprint_of, self.body or "{}"))

    async def _read_body(self, read: Callable[[], bytes]) -> bytes:
        """Call ``read``, in a thread if the body is large enough to stall the event loop."""
        is_small = len(self.body) <= API_INLINE_BYTES_MAX
        return read() if is_small else await anyio.to_thread.run_sync(read)
