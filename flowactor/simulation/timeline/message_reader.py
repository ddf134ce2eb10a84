"""Reads messages: matches sent with received ones, and finds lost ones.

The input is a simulation's trace, and the output is the ``Arrow`` objects that the timeline draws.
A message that never arrived is drawn with the usual delay, which is the median of the arrivals.
"""

from statistics import median_low
from typing import Final

from flowactor.simulation.timeline.elements import Arrow, Value
from flowactor.simulation.trace import Kind

PATIENCE: Final = 4
"""At the end of a run, a message counts as lost if it was sent more than this many usual delays
ago.
"""

Sent = tuple[int, int, int, str, Value]
"""(time, receiver, number, type, term)"""


class MessageReader:
    """Reads the trace lines about messages, in order."""

    def __init__(self) -> None:
        # The messages that were sent, and that have arrived. Both use the key (sender, number).
        self._sent: Final[dict[tuple[int, int], Sent]] = {}
        self._came: Final[set[tuple[int, int]]] = set()
        self._arrows: Final[list[Arrow]] = []

    def take(self, at_ns: int, node: int, kind: str, details: tuple[Value, ...]) -> None:
        """Read a line. Ignores lines that are not about messages."""
        if kind == Kind.SENT:
            number, receiver, what, term = (*details, "", "", "", "")[:4]
            if isinstance(number, int) and isinstance(receiver, int):
                self._sent[node, number] = (at_ns, receiver, number, str(what), term)
        elif kind == Kind.RECEIVED:
            number, sender = (*details, "", "")[:2]
            if isinstance(number, int) and isinstance(sender, int):
                self._receive(at_ns, (sender, number))

    def finish(self, end_ns: int) -> tuple[Arrow, ...]:
        """Add the messages that never arrived, and return all in sending order. Call it once."""
        usual_ns = self._usual_delay_ns()
        for key, (sent_ns, receiver, number, what, term) in self._sent.items():
            if key not in self._came:
                late = sent_ns + PATIENCE * usual_ns < end_ns
                fate = "lost" if late else "in flight"
                due_ns = sent_ns + usual_ns
                sender, _ = key
                self._arrows.append(
                    Arrow(sender, receiver, sent_ns, due_ns, fate, what, term, number)
                )
        return tuple(
            sorted(self._arrows, key=lambda a: (a.sent_ns, a.sender, a.number, a.received_ns))
        )

    def _receive(self, at_ns: int, key: tuple[int, int]) -> None:
        if key not in self._sent:
            return
        sent_ns, receiver, number, what, term = self._sent[key]
        # The fate "again" marks a duplicate.
        fate = "again" if key in self._came else "received"
        self._came.add(key)
        sender, _ = key
        self._arrows.append(Arrow(sender, receiver, sent_ns, at_ns, fate, what, term, number))

    def _usual_delay_ns(self) -> int:
        delays = [arrow.received_ns - arrow.sent_ns for arrow in self._arrows]
        return median_low(delays) if delays else 0
