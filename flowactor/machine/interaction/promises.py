"""Tracks the promises of runs. A promise is open from its creation until it is first resolved or
rejected.

A workflow creates a promise to wait for a value from outside, such as an approval, and hands out
its token. Settled promises are remembered in a second table, so that a repeated answer can be told
apart from an unknown token.
"""

import base64
import re
from collections.abc import Mapping
from typing import Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record
from flowactor.errors import InvalidInput
from flowactor.identity import RunId
from flowactor.machine.commands import CreatePromise
from flowactor.machine.rows.run_records import ResidentTable, RunRecords, StoredTable

SECRET_DIGITS: Final = 24
"""How many of the 32 digits of a key are secret. The digits before them name the promise in events,
and readers may see them.
"""

_TOKEN: Final = re.compile(r"([0-9a-f]{32})_([A-Za-z0-9_-]+)")


def token_of(workflow_id: str, key: str) -> str:
    """The token of a promise. It is URL-safe, and contains the workflow id for routing."""
    return f"{key}_{base64.urlsafe_b64encode(workflow_id.encode()).decode().rstrip('=')}"


def parse_token(token: object) -> tuple[str, str]:
    """The workflow id and the key in a token.

    Raises:
        InvalidInput: it is not a token.
    """
    wrong = InvalidInput(f"{token!r:.80} is not the token of a promise: pass all of promise.token")
    found = _TOKEN.fullmatch(token.strip()) if isinstance(token, str) else None
    if found is None:
        raise wrong
    try:
        return base64.urlsafe_b64decode(found[2] + "==").decode(), found[1]
    except ValueError:
        raise wrong from None


@record(562)
@frozen
class OpenPromise:
    """``expects`` names the type of its value, and ``site`` the line that created it."""

    expects: str
    created_ns: int
    site: str


OPEN_PROMISES: Final = ResidentTable[OpenPromise]("promises", order=26)
SETTLED_PROMISES: Final = StoredTable[OpenPromise]("settled_promises", order=39)


class Promises:
    """The open and the settled promises of a group."""

    def __init__(self, records: RunRecords) -> None:
        self._open: Final = records.table(OPEN_PROMISES)
        self._settled: Final = records.table(SETTLED_PROMISES)

    def open(self, run_id: RunId) -> Mapping[str, OpenPromise]:
        """The unanswered promises of a run, by key."""
        return self._open.of(run_id)

    def is_settled(self, run_id: RunId, key: str) -> bool:
        """True if this promise of an open or closed run was answered."""
        return key not in self.open(run_id) and self._settled.get(run_id, key) is not None

    def create(self, run_id: RunId, command: CreatePromise, now_ns: int) -> None:
        self._open.put(run_id, command.key, OpenPromise(command.expects, now_ns, command.site))

    def drop(self, run_id: RunId) -> None:
        """Remove the open promises of a run, because no code waits for them any more."""
        self._open.clear(run_id)

    def settle(self, run_id: RunId, key: str) -> None:
        """Note that an open promise was answered."""
        self._settled.put(run_id, key, self.open(run_id)[key])
        self._open.delete(run_id, key)
