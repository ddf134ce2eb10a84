"""Matches calls with checkpoints in runs that began with version 0.9.0 or earlier.

Many of their checkpoints lack the data for a comparison, so a call always gets the checkpoint with
its number, and other data only causes a warning. After a heartbeat, the digests of the simple
arguments (``digest_of``) reveal a body that repeats calls, such as the setup before its loop. The
results of ``digest_of`` are stored, so they must stay the same.
"""

import dataclasses
import logging
from collections.abc import Container, Mapping, Sequence
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from hashlib import blake2b
from pathlib import PurePath
from typing import Any, Final
from uuid import UUID

import attrs

from flowactor.levels import CHECKPOINT_DATA
from flowactor.workflow.steps.call_data import data_digest
from flowactor.workflow.steps.calls import step_info
from flowactor.workflow.steps.checkpoint_matching import CallData, Place
from flowactor.workflow.steps.checkpoint_positions import (
    CheckpointOrigin,
    Position,
    key_of,
    origin_in,
)

_LOGGER: Final = logging.getLogger("flowactor")
_PARTS_MAX: Final = 1000
"""How many parts of a call's arguments go into their digest."""
_COMPARABLE: Final = (str, bytes, int, Decimal, UUID, PurePath, date, Enum)


class OldMatching:
    """Like ``checkpoint_matching.Matching``, but it never has a doubt."""

    def __init__(self, name: str, results: Mapping[str, bytes], skipped: Container[str]) -> None:
        self._name: Final = name
        self._results: Final = results
        self._skipped: Final = skipped
        self._recorded: list[CheckpointOrigin] | None = None
        self._has_warned = False

    def place(self, count: int, call: CallData, saved: Position | None) -> Place:
        """Choose the number of a call, and warn if its checkpoint may belong to another call."""
        if saved is not None:
            count = self._resumed(count, call, saved)
        while key_of(self._name, count) in self._skipped:
            count += 1
        stored = origin_in(self._results.get(key_of(self._name, count), b"")).data
        differs = stored not in (b"", call.digest) and call.compared(call.parts)
        # Version 0.5 ignored any object with a private attribute.
        if differs and stored != data_digest(call.function, call.args, nesting=0):
            self._warn("that was recorded for other arguments")
        return Place(count, count, count + 1)

    def _resumed(self, count: int, call: CallData, saved: Position) -> int:
        if self._recorded is None:
            self._recorded = []
            while payload := self._results.get(key_of(self._name, len(self._recorded))):
                self._recorded.append(origin_in(payload))
        if count >= len(self._recorded):
            return count
        digest = digest_of(call.values)
        count = _resumed_index(saved, self._name, count, self._recorded, digest)
        if not count and _is_ambiguous(saved, self._name, self._recorded, digest):
            self._warn("from before its last heartbeat")
        return count

    def _warn(self, reason: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            info = step_info()
            _LOGGER.warning(
                "fa.compute(%r, ...) in step %s of %r gets a checkpoint %s. If this call is for"
                " another item, that result is wrong. A run that begins now would ask instead",
                self._name,
                info.name,
                info.workflow_id,
                reason,
            )


def old_origin(level: int, beat: int, digest: bytes, call: CallData) -> CheckpointOrigin:
    """The note of a new checkpoint in a run of this level."""
    return CheckpointOrigin(beat, digest, call.digest if level >= CHECKPOINT_DATA else b"")


def _resumed_index(
    saved: Position, name: str, count: int, recorded: Sequence[CheckpointOrigin], digest: bytes
) -> int:
    """The number of a call in an attempt that has read the heartbeat with position ``saved``.

    Args:
        saved: the position of that heartbeat.
        name: the name of the call, with the keys of the enclosing calls.
        count: the number that the call has if the attempt skips nothing. It must be an index of
            ``recorded``.
        recorded: the checkpoints with this name, in order.
        digest: the digest of the call's arguments.
    """
    # First check whether the arguments fit the next checkpoint, and not the previous one.
    if count and recorded[count - 1].digest != recorded[count].digest == digest:
        # Call 0 may be a setup call with the same name as the loop, unless a heartbeat followed it.
        is_past_setup = count > 1 or recorded[0].beat < recorded[1].beat
        if is_past_setup:
            return count  # the body is repeating its calls one by one
    # The number of calls before the heartbeat, which is where a resumed loop continues.
    resume_at = saved.counts.get(name) or sum(each.beat < saved.beat for each in recorded)
    if count >= resume_at:
        return count
    # The numbers of the recorded calls that had the same arguments as this call.
    matching = [index for index, each in enumerate(recorded) if digest and each.digest == digest]
    if resume_at in matching:
        return resume_at  # an earlier attempt made this call right after the heartbeat
    if count in matching and len({each.digest for each in recorded}) > 1:
        return count  # the arguments tell the calls apart, and this call is a repetition
    is_in_loop = name in saved.counts
    if matching == [count]:
        return count  # no other checkpoint has these arguments
    if not is_in_loop and recorded[count].digest in (b"", digest):
        return count  # a setup call, which every attempt repeats
    if matching and resume_at < len(recorded):
        return matching[-1]  # the body goes back further than the heartbeat
    return resume_at


def _is_ambiguous(
    saved: Position, name: str, recorded: Sequence[CheckpointOrigin], digest: bytes
) -> bool:
    """True if the first call of a resumed attempt may be the loop's first call again, or a later
    call with equal arguments. ``_resumed_index`` assumes the former.
    """
    first, *later = recorded
    # All recorded calls precede the saved heartbeat. A heartbeat also separates the first two, so
    # the first looks like an iteration rather than setup.
    is_iteration = 1 < len(recorded) == saved.counts.get(name) and first.beat < later[0].beat
    return is_iteration and bool(digest) and first.digest == digest


def digest_of(inputs: tuple[Any, ...]) -> bytes:
    """A digest that helps to find a call's number, or no bytes if no argument can help. Objects
    such as clients are left out, and so are floats and times, which are often timestamps. Whether
    the checkpoint with that number has the call's data is checked afterwards.
    """
    digest = blake2b(digest_size=8)
    is_empty = True
    waiting = list(inputs)
    for _ in range(_PARTS_MAX):
        if not waiting:
            break
        value = waiting.pop()
        if isinstance(value, _COMPARABLE) and not isinstance(value, datetime | time):
            text = hex(value) if isinstance(value, int) else repr(value)  # repr refuses long ints
            digest.update(text.encode(errors="replace") + b"\0")
            is_empty = False
        else:
            waiting += _parts_of(value)[-_PARTS_MAX:]
    return b"" if is_empty else digest.digest()


def _parts_of(value: Any) -> Sequence[Any]:
    cls: type = type(value)
    if isinstance(value, list | tuple):
        return value
    if isinstance(value, dict):
        return list(value.values())
    if dataclasses.is_dataclass(cls):
        return [getattr(value, each.name, None) for each in dataclasses.fields(cls) if each.compare]
    if attrs.has(cls):
        return [getattr(value, each.name, None) for each in attrs.fields(cls) if each.eq]
    return list(vars(value).values()) if hasattr(cls, "__pydantic_fields__") else ()
