"""The values that both the state and the requests of clients contain."""

import enum
from typing import NewType

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record

MoveId = NewType("MoveId", int)
"""Identifies a move of hash slots.

It counts from 1 and is never reused, so a late message about an earlier move can be recognized.
"""


class Pin(enum.Enum):
    """The role that an operator assigned to a node in the management group."""

    NONE = "none"
    VOTER = "voter"
    LEARNER = "learner"


class MovePhase(enum.Enum):
    r"""The next action in a move. The slot table changes on entering ``ACTIVATE``: from then on the
    move cannot be aborted, and before that the target cannot serve the slots.

    ::

        SIZE -> FREEZE -> COPY -> ACTIVATE -> FORGET -> done
          |        |        |
          `--------+--------+--> THAW -> DISCARD -> done
    """

    SIZE = "size"
    """The source must say how many of the slots it can freeze at once. Since level 12."""
    FREEZE = "freeze"
    """The source must freeze the slots, and serves them no more."""
    COPY = "copy"
    """The slots are frozen: the source must send their contents, the target must import them."""
    ACTIVATE = "activate"
    """Everything is copied and the table names the target, which must start to serve the slots."""
    FORGET = "forget"
    """The target serves the slots: the source must delete its copy."""
    THAW = "thaw"
    """The move is aborted: the source must serve the slots again."""
    DISCARD = "discard"
    """The move is aborted and the source serves the slots: the target must delete its copy."""


@record(1780)
@frozen
class Tolerance:
    """The failures that a cluster survives with its current voters.

    Attributes:
        machines: the number of machines, including those that are silent.
        failures: how many of them can be lost, whichever they are. Silent machines count as
            failures that have already happened.
        wanted: the number that the cluster works toward. It is the setting ``failures``.
        zones: the zones that the machines have named. The empty name stands for machines without a
            zone, if others have one.
        needed_zones: the zones whose loss would stop a group, and the empty name if it is there.
    """

    machines: int
    failures: int
    wanted: int
    zones: tuple[str, ...] = ()
    needed_zones: tuple[str, ...] = ()

    @property
    def expects_replicas(self) -> bool:
        """False for a single machine, and if an operator has chosen to do without replicas."""
        return self.machines > 1 and not (self.machines > 2 and self.wanted == 0)
