"""Lists the fields that an app's runs can read, so that nodes can compare their code.

A field is given as a checksum of its name and its class's name. That keeps announcements small.
"""

import zlib
from collections.abc import Iterator
from contextlib import suppress
from types import FunctionType
from typing import Any, Final
from weakref import WeakKeyDictionary

from flowactor.codec.changes.descriptions import has_fields, hints_by_field
from flowactor.codec.payloads.converter_registry import converter_of
from flowactor.codec.payloads.declared_classes import classes_in, hints_of
from flowactor.codec.payloads.types import type_name
from flowactor.workflow.app import App
from flowactor.workflow.definition import WorkflowDefinition
from flowactor.workflow.guards.program_code import Program
from flowactor.workflow.keyed.definition import ActorDefinition

_FIELDS: Final[WeakKeyDictionary[App, tuple[int, ...]]] = WeakKeyDictionary()
"""Each group of a node asks for the same fields."""


def field_checksum(class_name: str, field: str) -> int:
    """``class_name`` includes the module, because namesakes change independently."""
    return zlib.crc32(f"{class_name}.{field}".encode())


def known_fields(app: App) -> tuple[int, ...]:
    """The sorted checksums of the fields in inputs, messages, results and the state of actors."""
    if (known := _FIELDS.get(app)) is None:
        resolved = set[FunctionType]()
        hints = [hint for each in app.definitions for hint in _hints_in(each, resolved)]
        hints += app._values  # noqa: SLF001  # hidden only from users
        known = _FIELDS[app] = tuple(sorted(set(_checksums(hints))))
    return known


def _hints_in(definition: WorkflowDefinition, resolved: set[FunctionType]) -> Iterator[Any]:
    """The hints of a workflow, and of the steps, tasks and workflows that its code names. A class
    that the code names is a hint too, because it may be the type of a promise or a result.

    ``resolved`` collects the helper functions, which many workflows may share.
    """
    handlers = (*definition.signals.values(), *definition.updates.values())
    queries = definition.queries.values()
    for signature in (definition.run, *(each.signature for each in (*handlers, *queries))):
        yield from hints_of(signature.function)
    if isinstance(definition, ActorDefinition):
        yield from (*definition.hints.values(), *definition.init_hints.values())
    program = Program(definition.cls, definition.cls.__mro__)
    for function in set(program.functions) - resolved:
        resolved.add(function)
        yield from hints_of(function)
    for item in program.objects:
        if issubclass(type(item), type):  # ``isinstance`` would evaluate lazy objects
            with suppress(Exception):  # a metaclass may raise anything for a missing attribute
                if program.owns(item.__module__) and has_fields(item):
                    yield item
        elif _is_ours(type(item)):  # a step or a task has the user's function
            body = getattr(item, "__dict__", {}).get("function")
            if body is not None and program.owns(getattr(body, "__module__", None)):
                yield from hints_of(body)


def _checksums(hints: list[Any]) -> Iterator[int]:
    """Search all hints together, because each of them may lead to most classes of the app."""
    seen = set[type]()
    waiting = hints
    while waiting:
        classes = classes_in(*waiting) - seen
        waiting = []
        seen |= classes
        for cls in classes:
            # Hints are users' code, and a call reports one that cannot be resolved.
            with suppress(Exception):
                if converter := converter_of(cls):
                    waiting.append(converter.stored_type)
                elif has_fields(cls) and not _is_ours(cls):
                    yield from (field_checksum(type_name(cls), x) for x in hints_by_field(cls))


def _is_ours(cls: type) -> bool:
    return str(cls.__module__).startswith("flowactor.")
