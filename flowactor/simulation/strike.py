"""Injects one extra fault at one exact point of a simulation. Exhaustive search is built from these
strikes.

A simulation numbers its points from 1 in order of occurrence, over all workflow runs together,
and reports the total in ``Outcome.points``. Points are:

- at the owner: just before and just after it applies a committed entry that concerns the run;
- at the node that executes a step: just before the step's body begins, at each ``await`` that
  waits, and just after the body ended, before its result is proposed.

A strike at point *k* changes nothing before that point: no random draw, no event, no digest. So the
simulation always reaches point *k*, and strikes at 1 to ``points`` cover the whole simulation.
"""

from typing import Final

from attrs import field, frozen

from flowactor._support.conversions import to_seconds
from flowactor.errors import ConfigurationError

__all__ = ["STRIKES", "Strike"]

STRIKES: Final = {
    "owner-crash": "the node that owns the run is killed and restarted",
    "crash": "one given node is killed and restarted; each node takes a turn",
    "partition": "the node that owns the run is cut off from all others, then reconnected",
    "worker-crash": "all workers are killed and restarted; part of both searches for crashes",
}
"""Kind -> description."""


@frozen
class Strike:
    """One fault, injected synchronously at the point, with no other event in between.

    Attributes:
        kind: one of ``STRIKES``.
        point: number of the point, from 1. Nothing happens if the simulation has fewer points.
        seconds: virtual time until the fault ends.
        node: target of a ``crash``; nothing happens if it is down at that moment. Other kinds hit
            the owner of the point's run or the workers, and need 0 here.

    Raises:
        ConfigurationError: a field is invalid.
    """

    kind: str
    point: int
    seconds: float = field(default=3.0, converter=to_seconds)
    node: int = 0

    def __attrs_post_init__(self) -> None:
        if self.kind not in STRIKES:
            raise ConfigurationError(
                f"there is no strike {self.kind!r}: choose from {', '.join(STRIKES)}"
            )
        if self.point < 1 or self.seconds <= 0:
            raise ConfigurationError(f"{self}: point must be at least 1, and seconds more than 0")
        if (self.node > 0) is not (self.kind == "crash"):
            raise ConfigurationError(f"{self}: node must be given for crash, and only for crash")
