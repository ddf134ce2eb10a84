"""The codec's thread-local state.

The functions that encode or decode a type are built once and cached, so they cannot take options
for each call. An entry point in ``payloads.api`` sets attributes of ``CALL`` instead, and restores
them afterwards. Only unusual values need these attributes, so ordinary values pay nothing.
"""

import threading
from contextvars import ContextVar
from typing import Any, Final

from flowactor.levels import BLOB_ADVICE
from flowactor.limits import LEVEL


class _Active(threading.local):
    scheduler: Any = None


ACTIVE: Final = _Active()
"""The scheduler of the run whose code this thread executes. See ``workflow.engine.context``."""

STEP_INFO: Final[ContextVar[Any]] = ContextVar("flowactor_step_info")
"""The step whose body is executing. See ``workflow.steps.calls``."""


class _Call(threading.local):
    """The encoding or decoding that this thread is doing.

    Attributes:
        level: the level that was given to the encoder.
        is_request: a client encodes the value, and a node will check it.
        source: ``"cbor"`` or ``"json"`` while a node checks a value from a caller, else empty.
        refusal: why that value must be refused, even if the error was caught on the way, as a union
            does when it tries its next member.
        elements: how many elements the ranges and networks in that value stand for.
        work: the ``input_work.InputWork`` of a value that has limits, else None.
        named: the classes whose names the encoder has written, because no hint names them.
            It also has the class and name of each member of a large enum that was written.
        doubts: see ``changes.classes.collecting_doubts``.
        differences: collects how stored values differ from their current classes
            (``changes.differences``), or None.
        kept: the stored fields that the current classes lack (``KeptFields``), which the encoder
            writes back with their objects, or None.
        on_lacking: called with the fields that the class of an object lacks (``Kept``), if a run's
            code has read the object.
        in_attributes: the encoder is inside an attribute that is not a field.
        is_result: the decoder reads a result that was written with the hint of its function. A map
            in it is a finished object, and never a caller's input for a constructor.
        is_unusual: the generated writers have met a part that may not come back exactly as it is.
    """

    level = LEVEL
    is_request = False
    source = ""
    refusal = ""
    elements = 0
    work: Any = None
    named: frozenset[Any] = frozenset()
    doubts: list[Any] | None = None
    differences: Any = None
    kept: Any = None
    on_lacking: Any = None
    in_attributes = False
    is_result = False
    is_unusual = False


CALL: Final = _Call()


def level_in_effect(otherwise: int) -> int:
    """The level of the run whose code is executing, or ``otherwise`` outside workflow code."""
    scheduler = ACTIVE.scheduler
    level: int = otherwise if scheduler is None else scheduler.level
    return level


def blob_advice(level: int = LEVEL) -> str:
    """The end of the message for a value that is too large."""
    if min(level, level_in_effect(level)) < BLOB_ADVICE:
        return ""
    return ". Store large values with fa.Blobs, and pass the reference instead"
