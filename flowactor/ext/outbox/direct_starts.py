"""Sends a start straight to the cluster, if an outbox can take it when that fails.

The caller is usually a web request, so it waits only briefly. After a failure, the process uses the
outbox for a while without trying, so that an outage slows few requests.
"""

from collections.abc import Callable
from typing import Final

from attrs import evolve

import flowactor as fa
from flowactor.ext import system
from flowactor.ext.outbox.rows import Start

PATIENCE_SECONDS: Final = 2
"""How long a start waits for the cluster before it uses the outbox."""
_BYPASS_SECONDS: Final = 10
LAST_OUTAGE: Final[dict[str, float]] = {}
"""The time at which a start last failed to reach the cluster, by its addresses."""


def try_directly(row: Start, addresses: str, send: Callable[[], bool]) -> Start | None:
    """Try to start the run now. Return None on success, or the row to insert into the outbox.

    If the start may have arrived after all, the row says so, which keeps the relay from starting a
    second run.

    Args:
        row: the start.
        addresses: the cluster.
        send: sends the start within ``PATIENCE_SECONDS``. Returns False if it has to wait.
    """
    began = system.now()
    if 0 <= began - LAST_OUTAGE.get(addresses, 0) < _BYPASS_SECONDS:
        return row
    try:
        return None if send() else row
    except fa.WorldError as error:
        LAST_OUTAGE[addresses] = system.now()
        return evolve(row, attempted=began) if error.outcome_unknown else row
