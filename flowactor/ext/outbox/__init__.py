"""The part of a transactional outbox that does not depend on the database library.

The application inserts a row in its own transaction (``rows``). The relay, a scheduled step
(``relay``), delivers the rows to the cluster (``delivery``) if it holds the database's lease
(``lease``). It moves them to a journal, from which a restored cluster delivers them again
(``journal``), and it deletes old rows (``pruning``). An integration provides only ``Tables``.
"""

from flowactor.ext.outbox.delivery import has_cancellation
from flowactor.ext.outbox.relay import KEEP, relay_of
from flowactor.ext.outbox.rows import IfClosed, IfRunning, Message, Start, new_key, seconds_of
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
    "has_cancellation",
    "new_key",
    "relay_of",
    "seconds_of",
]
