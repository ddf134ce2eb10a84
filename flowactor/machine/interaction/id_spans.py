"""How long the ids of messages, and the answers to updates, are remembered."""

from typing import Final

from flowactor.identity import BUILT_IN_TYPES
from flowactor.levels import LASTING_IDS
from flowactor.limits import MESSAGE_ID_SECONDS, NANOSECONDS

DAY_NS: Final = 86_400 * NANOSECONDS


def id_span_ns(level: int, workflow_type: str = "") -> int:
    """The time for which a group at this level remembers an id or an answer.

    A day is enough for the built-in actors, because their callers choose no ids. There may be
    millions of debounces, and each keeps its arguments on disk for this long.
    """
    if level < LASTING_IDS or workflow_type in BUILT_IN_TYPES:
        return DAY_NS
    return MESSAGE_ID_SECONDS * NANOSECONDS
