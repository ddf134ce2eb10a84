"""The codec's thread-local state, and the levels at which its behavior has changed.

The functions that encode or decode a type are built once and cached, so they cannot take options
for each call. An entry point in ``payloads.api`` sets attributes of ``CALL`` instead, and restores
them afterwards. Only unusual values need these attributes, so ordinary values pay nothing.

A *level* is a version of the cluster's formats and rules (``machine.level``). A run keeps the level
at which it started, so that it replays in the same way after an upgrade. Each constant below names
a change, and code tests for it with ``level_in_effect(...) >= CONSTANT``.
"""

import threading
from contextvars import ContextVar
from typing import Any, Final

from flowactor.limits import LEVEL

FAITHFUL_VALUES: Final = 6
"""In runs that start at this level or a later one, an object of a subclass of a supported type
comes back equal or is refused, an exception keeps its type and the fields that can be stored, and a
duration that ends after the year 9999 never ends. A model with ``use_enum_values`` keeps its plain
values. Older runs may get a changed value, ``StepFailed`` or ``OverflowError``.
"""

CONVERTER_ADVICE: Final = 6
"""In runs that start at this level or a later one, the error for a value that cannot be stored
suggests a converter. Workflow code can observe that message, so older runs keep the earlier text.
"""

BLOB_ADVICE: Final = 6
"""In runs that start at this level or a later one, the error for a value that is too large suggests
a blob. Older runs keep the earlier text, for the same reason.
"""

COMPACT_VALUES: Final = 6
"""Runs that start at this level or a later one record the arguments and results of their steps, and
their own result, in the form of ``compact_form``.
"""

NUMPY_VALUES: Final = 6
"""Runs that start at this level or a later one can store NumPy arrays and scalars. A group below it
refuses them in requests and results of steps, because older nodes could not read them.
"""

DESCRIBED_VALUES: Final = 7
"""Runs and messages that begin at this level or a later one record each value with a description of
its types (``descriptions``), and are parked if it could have another meaning today. They refuse
values that would not come back equal, and keep the attributes that a constructor has set.
"""

NAMED_VALUES: Final = 8
"""From this level on, descriptions also name the members of enums whose values are not integers,
the types that converters return, and the parameters of workflows, signals and updates. A value with
such a description is not written back without a field that the current class lacks. Level 7 can
read these descriptions, so they need not be removed for older nodes.
"""

KEPT_FIELDS: Final = 9
"""In messages that begin at this level or a later one, an unchanged value with a field that its
class lacks is written again, with a note that the field was removed.
"""

UNCONVERTED_VALUES: Final = 10
"""In runs and messages that begin at this level or a later one, the fields of attrs classes keep
their types without hints. A stored field is not converted or replaced if its class becomes a model,
or if it gets ``init=False``. A boolean is not a member of an enum of numbers, and a new field of a
model follows ``validate_default``.
"""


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
    doubts: list[str] | None = None
    differences: Any = None
    kept: Any = None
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
