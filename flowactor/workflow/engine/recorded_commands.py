"""Lets a replay adopt the recorded arguments of a call, or the recorded time of a timer.

A replay accepts a difference by itself only if the call gets equal values, as when a new parameter
is given its default. The author must declare any other difference, with ``may_change`` or ``was``.
The run then keeps what it has recorded, so no record changes, and no level is needed.

The values are adopted where the command is issued, and not where commands are compared. So every
attempt of a step gets the arguments that belong to its idempotency key, a scope reports the
deadline that its timer has, and an activation is full at the same command as before.

**Rejected alternatives.**

- *Ignoring arguments, or accepting those that only gain something.* A history cannot tell a new
  label from a new currency.
- *Ignoring due times.* A history cannot tell a longer timeout from the removal of the first of two
  waits.
- *Moving pending timers to their new time.* A shorter timeout would expire many runs at the deploy.
- *Applying ``may_change`` when a retry looks for finished work.* A retry has no fixed order of
  calls, so it could take an apology that was sent for the confirmation that is still due.

``tests/workflow/engine/test_edits.py`` checks these rules.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from flowactor.codec.changes.compared_values import Difference, ValueLocation, differences
from flowactor.codec.changes.differences import noting_differences
from flowactor.codec.payloads import api as payloads
from flowactor.identity import TimerKey
from flowactor.machine.commands import ArmTimer, Command, Marks
from flowactor.workflow.engine.context import ACTIVE
from flowactor.workflow.engine.signatures import Signature


class EarlierTimes(NamedTuple):
    """The ``was`` of a timer in nanoseconds: durations if ``is_relative``, and otherwise times."""

    values: tuple[int, ...]
    is_relative: bool


class RecordedCommands:
    """The commands of the activation that is being replayed.

    Args:
        recorded: the commands in the history.
        issued: the list to which the replay appends its own commands.

    Attributes:
        signatures, times: what the code has declared for the calls and timers that could not be
            adopted, by the index of their command. The advice for a mismatch needs them.
        wanted_times: the times that the code has asked for, for the timers that were adopted.
    """

    __slots__ = ("_issued", "_recorded", "signatures", "times", "wanted_times")

    def __init__(self, recorded: Sequence[Command], issued: list[Command]) -> None:
        self._recorded: Final = [each for each in recorded if not isinstance(each, Marks)]
        self._issued: Final = issued
        self.signatures: Final[dict[int, Signature | None]] = {}
        self.times: Final[dict[int, EarlierTimes]] = {}
        self.wanted_times: Final[dict[TimerKey, int]] = {}

    @property
    def next(self) -> Command | None:
        """The recorded command with which the code's next command will be compared."""
        index = len(self._issued)
        return self._recorded[index] if index < len(self._recorded) else None

    def due_ns(self, now_ns: int, due_ns: int, was: EarlierTimes) -> int:
        """The time for the timer that the code is about to arm."""
        timer = self.next
        if type(timer) is ArmTimer and timer.due_ns != due_ns:
            if timer.due_ns - (now_ns if was.is_relative else 0) in was.values:
                self.wanted_times[timer.timer] = due_ns
                return timer.due_ns
            self.times[len(self._issued)] = was
        return due_ns

    def may_adopt(self, signature: Signature | None, recorded: bytes, produced: bytes) -> bool:
        """True if the call that the code is about to issue may take the recorded arguments."""
        is_same = is_same_call(signature, recorded, produced)
        if not is_same:
            self.signatures[len(self._issued)] = signature
        return is_same


def is_same_call(signature: Signature | None, recorded: bytes, produced: bytes) -> bool:
    """True if two calls get equal values, except where ``may_change`` allows others."""
    # Decoding runs users' constructors. They must not draw from the run's random generator,
    # and the run must not keep any fields of these temporary objects.
    scheduler, ACTIVE.scheduler = ACTIVE.scheduler, None
    try:
        return next(argument_differences(signature, recorded, produced), None) is None
    except Exception:  # noqa: BLE001  # user code may raise anything; ``compare`` reports it
        return False
    finally:
        ACTIVE.scheduler = scheduler


def argument_differences(
    signature: Signature | None, recorded: bytes, produced: bytes
) -> Iterator[Difference]:
    """The undeclared differences between two calls. Raises if either cannot be decoded."""
    if signature is None:
        return value_differences("arguments", None, recorded, produced)
    found = _differences(signature.by_name, recorded, produced)
    return (each for each in found if not any(map(each.location.is_within, signature.may_change)))


def value_differences(
    name: str, hint: Any, recorded: bytes, produced: bytes
) -> Iterator[Difference]:
    """Like ``argument_differences``, for a single value that messages call ``name``."""

    def decode(data: bytes) -> dict[str, Any]:
        return {name: payloads.decode_payload(data, hint, name, keeps_type=True)}

    return _differences(decode, recorded, produced)


def _differences(
    decode: Callable[[bytes], dict[str, Any]], recorded: bytes, produced: bytes
) -> Iterator[Difference]:
    with noting_differences() as found:
        old = decode(recorded)
    for name, value in decode(produced).items():
        yield from differences(old[name], value, ValueLocation((name,), name), found.filled)
