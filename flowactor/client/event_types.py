"""Gives the events of one run the type hints with which their values were stored.

A history has no type hints, but it names its workflow, steps and handlers. If this process has
imported that workflow, ``EventView.value`` can therefore return what the workflow itself sees.

The names are parsed from ``EventView.detail``, so this module depends on its formats: ``"TYPE
VERSION"`` for a start, ``"WORKFLOW_ID: TYPE"`` for the start of a child, a step's key, and ``"NAME
(...)"`` for an update.
"""

import re
from collections.abc import Iterable
from functools import cached_property, partial
from types import GenericAlias
from typing import Any, Final, TypeVar

from flowactor.codec.payloads import api as payloads
from flowactor.errors import ConfigurationError, InvalidInput
from flowactor.identity import describe_version
from flowactor.protocol.requests import EventView
from flowactor.workflow import Signature, Step, WorkflowDefinition
from flowactor.workflow.definition import imported_definitions
from flowactor.workflow.guards.program_code import Program

T = TypeVar("T")

_STEP_KEY: Final = re.compile(r"(?:[-\d.]+/)?(.*?)(?:#\d+)?", re.DOTALL)
"""Finds the name in the result of ``describe_key``."""
_RESULTS: Final = frozenset({"completed", "step_completed", "update_completed", "child_ended"})
"""The kinds of events whose payload is a return value rather than arguments."""


class EventTypes:
    """Reads the events of one run in order. Types are looked up only when a value is requested."""

    def __init__(self, started: str = "") -> None:
        self._started = started  # the workflow type and version, as in the event ``started``
        self._children: Final[dict[str, str]] = {}  # the workflow type, by workflow id

    def attach(self, events: Iterable[EventView]) -> None:
        """Make the ``value`` of these events use the type hints of the workflow."""
        for event in events:
            name = event.detail
            if event.kind == "started":
                self._started = event.detail
            elif event.kind == "child_requested":
                child, _, name = event.detail.rpartition(": ")
                self._children[child] = name
            elif event.kind == "child_ended":
                child, _, _ = event.detail.rpartition(": ")
                name = self._children.pop(child, "")
            if event.payload:
                event._decode_with(partial(self._decode, event.kind, name))  # noqa: SLF001

    def hint(self, kind: str, name: str) -> Any:
        """The declared type of an event's payload, or None if it is unknown. Arguments are a tuple.

        ``name`` is the event's detail, or the workflow type of a child.
        """
        signature = self._signature(kind, name)
        if signature is None:
            return None
        try:
            hints = tuple(signature.hints.values())
        except ConfigurationError:
            return None
        return signature.returns if kind in _RESULTS else GenericAlias(tuple, hints)

    def _decode(self, kind: str, name: str, payload: bytes) -> Any:
        signature = self._signature(kind, name)
        if signature is None:
            return payloads.decode_untyped(payload)
        try:
            if kind in _RESULTS:
                return payloads.decode_payload(payload, signature.returns, kind)
            args, kwargs = signature.decode(payload)
        except (InvalidInput, ConfigurationError):  # the code has changed since
            return payloads.decode_untyped(payload)
        return [*args, *kwargs.values()]

    def _signature(self, kind: str, name: str) -> Signature | None:
        workflow = self._workflow
        if workflow is None:
            return None
        match kind:
            case "input" | "completed":
                return workflow.run
            case "step_scheduled" | "step_completed":
                step = _STEP_KEY.fullmatch(name)
                return _only(
                    each.signature for each in self._steps if step and each.name == step[1]
                )
            case "signal_received":
                handler = workflow.signals.get(name)
            case "update_received" | "update_completed":
                handler = workflow.updates.get(name.partition(" (")[0])
            case "child_requested" | "child_ended":
                return _only(each.run for each in imported_definitions(name))
            case _:
                return None
        return None if handler is None else handler.signature

    @cached_property
    def _workflow(self) -> WorkflowDefinition | None:
        name, _, version = self._started.rpartition(" ")
        known = imported_definitions(name)
        return _only(each for each in known if describe_version(each.version) == version)

    @cached_property
    def _steps(self) -> list[Step[..., Any]]:
        assert self._workflow is not None
        used: Iterable[Any] = Program(self._workflow.cls, self._workflow.cls.__mro__).objects
        # ``isinstance`` would evaluate lazy objects, such as Django's settings.
        return [each for each in used if issubclass(type(each), Step)]


def _only(candidates: Iterable[T]) -> T | None:
    """The candidate, or None if there are several: a guess could return the wrong class."""
    found = set(candidates)
    return found.pop() if len(found) == 1 else None
