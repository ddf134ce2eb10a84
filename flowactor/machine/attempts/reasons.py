"""The phases of an attempt, and the reasons for which it ends without a result."""

import enum


class Reason(enum.Enum):
    """Why an attempt has not succeeded. The numbers are stored."""

    RAISED = 0
    """The body raised an error. Wrong arguments and an expired task count as such errors."""
    TIMED_OUT = 1
    """It exceeded a time limit."""
    NOT_BEGUN = 2
    """The body was never called, because its host or one of flowactor's own statements failed."""
    DEFERRED = 3
    """The body raised an error, and asked for a retry that does not count."""
    DATABASE_LOST = 4
    """The body called a ``once`` function, which could not begin its transaction."""
    COMMIT_LOST = 5
    """A ``once`` function had returned when its connection was lost."""
    STOPPED = 6
    """Its node or worker was stopped."""
    HOST_LOST = 7
    """Its process, event loop, executor or worker died. The body itself may be the cause."""
    OWNER_LOST = 8
    """Its node crashed, stopped or lost the run, and reported no outcome."""
    CANCELLED = 9
    """Its run no longer wants the result."""

    @property
    def label(self) -> str:
        """The name that users see, such as ``timed_out``."""
        return self.name.lower()

    @property
    def is_interruption(self) -> bool:
        """True if something outside the step has ended a body that was at work."""
        return self in (Reason.STOPPED, Reason.HOST_LOST, Reason.OWNER_LOST)


class Phase(enum.Enum):
    """How far an attempt has come."""

    WAITING = enum.auto()
    MAY_HAVE_BEGUN = enum.auto()
    ENDED = enum.auto()

    def reason_for(self, event: Reason) -> Reason:
        """Return the reason with which an event ends an attempt in this phase."""
        return Reason.NOT_BEGUN if self is Phase.WAITING and event.is_interruption else event
