"""Makes every form take effect once, however often the browser sends it.

Each page gives its forms a random ``ONCE_FIELD``. A *submission* is identified by a hash of that
field, the visitor, the address and all other fields, so a form that is sent with other values is
another submission. The function of a page needs no code for any of this:

- The first request of a submission calls the page. A repeated request waits for the first one, and
  gets the same response.
- A repeated request may reach a process that knows nothing of the first, because the dashboard is
  behind a load balancer or has restarted. So the page gets a client whose random ids, including the
  id of its session, are derived from the submission. The cluster then takes the repeated changes
  for retries, and answers them with its earlier replies. It keeps a session for an hour.

A response that leaves the outcome open is not kept, so sending the form again asks the cluster.

**Rejected alternatives.**

- *Disabling the button in the script.* Pages work without it, and a reload also repeats a form.
- *An idempotency key for each kind of request.* Most requests have none, and a new form could
  forget to pass it.
"""

import json
from collections.abc import Awaitable, Callable, Mapping
from hashlib import blake2b, shake_256
from http import HTTPStatus
from itertools import count
from typing import Final

import anyio
from starlette.responses import Response

from flowactor.client import Client
from flowactor.ports import Entropy
from flowactor.security import Account

ONCE_FIELD: Final = "once"
_RESPONSES_MAX: Final = 256
"""How many responses a dashboard keeps. The cluster recognizes the repeats of older submissions."""
_OUTCOME_IS_OPEN: Final = (HTTPStatus.ACCEPTED, HTTPStatus.SERVICE_UNAVAILABLE)


def submission_id(account: Account | None, address: str, form: Mapping[str, str]) -> str:
    """The id that all requests with this form have in common."""
    parts = json.dumps([account and account.name, address, sorted(form.items())])
    return blake2b(parts.encode(), digest_size=16).hexdigest()


def client_for(submission: str, client: Client) -> Client:
    """A client on the same connection, which sends the same requests each time that it is created
    for this submission and used in the same way.
    """
    sender = client._sender  # noqa: SLF001  # hidden only from users
    channel, portal = sender._channel, sender._portal  # noqa: SLF001
    entropy = _DerivedEntropy(submission)
    return Client(channel, entropy=entropy, request_timeout=sender.timeout, home=portal)


class _DerivedEntropy(Entropy):
    """Yields the same values for the same submission. Nobody else can predict them."""

    def __init__(self, submission: str) -> None:
        self._submission: Final = submission
        self._numbers: Final = count()

    def token_hex(self, size_bytes: int) -> str:
        return shake_256(f"{self._submission} {next(self._numbers)}".encode()).hexdigest(size_bytes)

    def seed(self) -> int:
        return int(self.token_hex(8), 16)


class Submissions:
    """The submissions that are in progress, and the responses to the latest ones."""

    def __init__(self) -> None:
        self._in_progress: Final[dict[str, anyio.Event]] = {}
        self._responses: Final[dict[str, Response]] = {}  # oldest first

    async def answer(self, submission: str, act: Callable[[], Awaitable[Response]]) -> Response:
        """Return the response to the first request of a submission, for which ``act`` is called."""
        while (earlier := self._in_progress.get(submission)) is not None:
            await earlier.wait()
        if (response := self._responses.get(submission)) is not None:
            return response
        self._in_progress[submission] = anyio.Event()
        try:
            response = await act()
        finally:
            self._in_progress.pop(submission).set()
        if response.status_code not in _OUTCOME_IS_OPEN:
            self._responses[submission] = response
            if len(self._responses) > _RESPONSES_MAX:
                del self._responses[next(iter(self._responses))]
        return response
