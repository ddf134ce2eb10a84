"""Keeps a node with an older class from executing a run without a field of its input or messages.

During a rolling deploy, a node with new code accepts a start or sends a message, and a node with
old code may own the run. The value alone does not tell a new field from a removed one, which the
owner may drop. So nodes announce their fields (``workflow.known_fields``). An owner parks the run
if a process that has started after its own has the field, and that process then recovers the run.

A process that has started earlier does not count. Otherwise the removal of a field would send all
runs to the nodes that are about to be stopped.

Only an owner refuses. Standbys, queries and checks read such a value like any stored value.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from flowactor.cluster.user_code.interface import CodeSource
from flowactor.codec.changes.differences import noting_differences
from flowactor.codec.payloads.api import has_other_types
from flowactor.errors import InvalidInput
from flowactor.machine.events import RunEvent, RunStarted, SignalReceived, UpdateReceived
from flowactor.workflow import Signature
from flowactor.workflow.engine.interpreter import RefusedCall
from flowactor.workflow.known_fields import field_checksum


class NewerField(RefusedCall):
    """The run has a field that this code lacks, and that a node with newer code has."""

    @property
    def remedy(self) -> str:
        return "The run continues on that node, as soon as it is available."


class UnknownFields:
    """The fields in the events of one run that this code lacks."""

    __slots__ = ("_problems", "_source")

    def __init__(self, source: CodeSource) -> None:
        self._source: Final = source
        self._problems: dict[int, str] | None = None  # by the checksum of each field

    def note(self, events: Iterable[RunEvent]) -> None:
        """Look at some opened events."""
        definition = self._source.definition
        for event in events:
            if type(event) is RunStarted:
                self._note(definition.run, event.arguments)
            elif type(event) is SignalReceived or type(event) is UpdateReceived:
                is_signal = type(event) is SignalReceived
                handlers = definition.signals if is_signal else definition.updates
                if handler := handlers.get(event.name):
                    self._note(handler.signature, event.arguments)

    def refuse_if_newer(self) -> None:
        """Raise ``NewerField`` unless this node may execute the run."""
        if self._problems and (newer_field := self._source.newer_field):
            checksum = newer_field(frozenset(self._problems))
            if checksum is not None:
                raise NewerField(self._problems[checksum])

    def _note(self, signature: Signature, arguments: bytes) -> None:
        if not (self._source.newer_field and has_other_types(arguments, signature.hints)):
            return
        # The interpreter deals with a value that cannot be read at all.
        with suppress(InvalidInput), noting_differences() as differences:
            self._source.call(signature.decode, arguments)
            problems = self._problems = self._problems or {}
            for name, kept in differences.kept.by_class.items():
                for field in kept.fields:
                    problems[field_checksum(kept.old.name if kept.old else name, field)] = (
                        f"{signature.where}: {name} has no field {field!r} on this node, but has"
                        " it on a node with newer code"
                    )
