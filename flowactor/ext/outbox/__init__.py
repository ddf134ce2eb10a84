"""The part of a transactional outbox that does not depend on the database library.

The application inserts a row in its own transaction (``rows``). The relay, a scheduled step
(``relay``), works if it holds the database's lease (``lease``). It chooses a batch
(``candidates``), reads it (``reading``, ``searches``), arranges it (``ordering``), and delivers it
to the cluster (``delivery``). It moves the rows to a journal, from which a restored cluster
delivers them again (``journal``), and it deletes old rows (``pruning``). It reports sessions that
block work (``blocking``). With keys, it encrypts the rows that stay (``encryption``), and tracks
which keys they need (``needed_keys``). Writers can tell whether their cluster reads an outbox
(``readers``), and a new cluster does not take one over unasked (``succession``). An integration
provides only ``Tables``.

The cluster stores a *counter* that rises with each batch. A start's *policies* are its options
``if_running`` and ``if_closed``. Two columns have the state of a row's delivery:

- ``attempted`` is the time of the first delivery whose outcome is unknown, or 0.
- ``due`` is 0 for a new row, negative once a delivery has begun, the time of the next attempt after
  a refusal, and ``NEVER`` once the relay has given up. ``IS_WAITING`` excludes the last case.
"""

from flowactor.ext.outbox.keys import new_key
from flowactor.ext.outbox.relay import KEEP, relay_call, relay_of
from flowactor.ext.outbox.rows import IfClosed, IfRunning, Message, Start, seconds_of
from flowactor.ext.outbox.tables import PAYLOADS, SIZE, Condition, Subquery, Table, Tables

__all__ = [
    "KEEP",
    "PAYLOADS",
    "SIZE",
    "Condition",
    "IfClosed",
    "IfRunning",
    "Message",
    "Start",
    "Subquery",
    "Table",
    "Tables",
    "new_key",
    "relay_call",
    "relay_of",
    "seconds_of",
]
