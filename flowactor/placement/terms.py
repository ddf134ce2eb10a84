"""The values that both the state and the requests of clients contain."""

import enum
from typing import NewType

MoveId = NewType("MoveId", int)
"""Counts from 1 and is never reused. It fences all messages about a move."""


class Pin(enum.Enum):
    """The role that an operator assigned to a node in the management group."""

    NONE = "none"
    VOTER = "voter"
    LEARNER = "learner"


class MovePhase(enum.Enum):
    r"""The next action in a move. The slot table changes on entering ``ACTIVATE``: from then on the
    move cannot be aborted, and before that the target cannot serve the slots.

    ::

        FREEZE -> COPY -> ACTIVATE -> FORGET -> done
             \    |
              `---+--> THAW -> DISCARD -> done
    """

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
