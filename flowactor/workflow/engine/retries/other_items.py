"""Recognizes that a new call of a retry and a call of unknown outcome are for different items.

Suppose that ``charge("ann")`` has failed, and later ``reserve("bob")`` has timed out. The retry
repeats Ann's charge, and then calls ``ship("ann")`` for the first time. That cannot be Bob's
reservation under a new name: all its values come from ``charge("ann")``, whereas all values of the
reservation come from ``charge("bob")``, which is another call of the same step.
"""

from collections import defaultdict
from collections.abc import Sequence
from functools import cached_property
from typing import Final

from flowactor.machine.events import EarlierCall
from flowactor.workflow.engine.retries.item_values import Values, values_of

Kind = tuple[str, bool]
"""See ``EarlierCall.kind``."""


class OtherItems:
    """Relates the calls of a failed run by their values.

    Args:
        unknown: its calls of unknown outcome.
        earlier: its other calls after the fork point.
    """

    def __init__(self, unknown: Sequence[EarlierCall], earlier: Sequence[EarlierCall]) -> None:
        self._unknown: Final = unknown
        self._earlier: Final = earlier
        self._found: Final[dict[tuple[int, Kind], tuple[Values, list[Values]]]] = {}

    def differ(self, number: int, values: Values, kind: Kind, repeated: Values) -> bool:
        """True if the unknown call with this index is for another item than a new call.

        The new call has ``values``. They all come from a call of this ``kind`` that the retry has
        made with the values ``repeated``.
        """
        own, items = self._items_of(number, kind)
        return bool(items) and not own <= repeated and not any(values <= each for each in items)

    def _items_of(self, number: int, kind: Kind) -> tuple[Values, list[Values]]:
        """The values of an unknown call, and of each call of this kind that has all of them."""
        if (number, kind) not in self._found:
            # A call whose arguments did not fit into the fork has no values, and so no item.
            own = values_of(self._unknown[number])
            fewest = min((self._calls[kind, value] for value in own), key=len, default=[])
            self._found[number, kind] = own, [each for each in fewest if own <= each]
        return self._found[number, kind]

    @cached_property
    def _calls(self) -> defaultdict[tuple[Kind, str], list[Values]]:
        """For each kind and value, the values of the calls that have it."""
        calls = defaultdict[tuple[Kind, str], list[Values]](list)
        for call in (*self._unknown, *self._earlier):
            values = values_of(call)
            for value in values:
                calls[call.kind, value].append(values)
        return calls
