"""Lists the fields that a workflow can receive, so that nodes can compare their code.

A field is given as a checksum of its name and its class's name. That keeps announcements small.
"""

import zlib
from contextlib import suppress

from flowactor.codec.changes.descriptions import description_of, stored_types
from flowactor.errors import ConfigurationError
from flowactor.workflow.definition import WorkflowDefinition


def field_checksum(class_name: str, field: str) -> int:
    """The module is left out, because a class may move."""
    return zlib.crc32(f"{class_name.rpartition('.')[2]}.{field}".encode())


def known_fields(definition: WorkflowDefinition) -> tuple[int, ...]:
    """The sorted checksums for the classes in the hints of its input, signals and updates."""
    handlers = (*definition.signals.values(), *definition.updates.values())
    found = set[int]()
    for signature in (definition.run, *(each.signature for each in handlers)):
        with suppress(ConfigurationError):  # a call reports a hint that cannot be resolved
            if tail := description_of((*signature.hints.values(),)).tail:
                for stored in stored_types(tail).classes:
                    found.update(field_checksum(stored.name, name) for name in stored.fields)
    return tuple(sorted(found))
