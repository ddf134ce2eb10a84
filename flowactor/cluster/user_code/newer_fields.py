"""Keeps a node with an older class from executing a run without a field that the run has read.

During a rolling deploy, a node with new code writes a value: an input, a message, a result or the
state of an actor. A node with old code may own the run that reads it. The value alone does not tell
a new field from a removed one, which the owner may drop. So nodes announce their fields, and
``machine.owners.new_fields`` decides which are new.

The decoder reports each field that the run's code has read without. If one of them is new, the
owner discards its activation, starts no step, and parks the run. A node that has the field then
recovers it.

Any node may be asked a query. One that lacks a new field refuses it, and passes it on to a node
that has the field. Standbys and checks read such a value like any stored value.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from flowactor.cluster.user_code.interface import CodeSource
from flowactor.codec.changes.kept_fields import Kept
from flowactor.codec.payloads.context import CALL
from flowactor.codec.payloads.types import type_name
from flowactor.errors import Unavailable
from flowactor.machine.owners.new_fields import AWAITS_FIELD
from flowactor.workflow.engine.interpreter import RefusedCall
from flowactor.workflow.known_fields import field_checksum


class NewerField(RefusedCall):
    """The run has a field that this code lacks, and that a node with newer code has."""

    @property
    def remedy(self) -> str:
        return AWAITS_FIELD


class UnknownFields:
    """The fields that this code lacks, in the values that one run has read."""

    __slots__ = ("_problems", "_source")

    def __init__(self, source: CodeSource) -> None:
        self._source: Final = source
        self._problems: dict[int, str] | None = None  # by the checksum of each field

    def note(self, kept: Kept) -> None:
        """Remember the fields that the class of an object lacks."""
        problems = self._problems = self._problems or {}
        name = type_name(kept.cls)
        # The class may have moved in the same deploy, or a client may have its own copy of it.
        for known_as in {name, kept.old.name if kept.old else name}:
            for field in kept.fields:
                problems[field_checksum(known_as, field)] = (
                    f"{name} has no field {field!r} on this node, but has it on a node with newer"
                    " code"
                )

    @contextmanager
    def noting(self) -> Iterator[None]:
        """Note what the run's code reads inside the block."""
        before, CALL.on_lacking = CALL.on_lacking, self.note
        try:
            yield
        finally:
            CALL.on_lacking = before

    def refuse_if_newer(self) -> None:
        """Raise ``NewerField`` unless this node may execute the run."""
        if problem := self._newer_problem():
            raise NewerField(problem)

    def refuse_query_if_newer(self) -> None:
        """Raise ``Unavailable`` unless this node may answer queries of the run."""
        if problem := self._newer_problem():
            raise Unavailable(f"this node cannot answer queries of the run: {problem}")

    def _newer_problem(self) -> str:
        if self._problems and (newer_field := self._source.newer_field):
            checksum = newer_field(frozenset(self._problems))
            if checksum is not None:
                return self._problems[checksum]
        return ""
