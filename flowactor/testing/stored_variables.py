"""Tells whether new code can read the variables of a cluster.

An app does not declare the types of its variables. But a stored value names the classes that it was
written with, and these are looked up in this process.
"""

from collections.abc import AsyncIterator
from typing import Any

from attrs import define, field

from flowactor.client import Client
from flowactor.client.connection.request_sender import expect
from flowactor.codec.changes.classes import Doubt, collecting_doubts, needs_declaration
from flowactor.codec.changes.descriptions import StoredTypes, stored_types
from flowactor.codec.changes.differences import noting_differences
from flowactor.codec.changes.envelope import split_description
from flowactor.codec.escaping import escaped
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.types import find_imported
from flowactor.errors import Forbidden, InvalidInput, Refused
from flowactor.limits import SLOTS
from flowactor.protocol.requests import ReadVariable, VariableView
from flowactor.protocol.variable_names import ListVariables, VariableNames

# ruff: noqa: SLF001  # there is no public API for encoded variables


@define
class VariableFindings:
    """The result of ``check_variables``.

    Attributes:
        unreadable: the problem of each variable that the code cannot read.
        doubts: maps each possibly ambiguous change of a class to a variable that it affects.
        warnings: what could not be checked, and why. The dict serves as an ordered set.
    """

    unreadable: dict[str, str] = field(factory=dict)
    doubts: dict[Doubt, str] = field(factory=dict)
    warnings: dict[str, None] = field(factory=dict)


async def check_variables(client: Client) -> VariableFindings:
    """Read every variable with the classes that this process has imported."""
    found = VariableFindings()
    try:
        async for name in _names(client):
            view = expect(await client._sender.read(ReadVariable(name)), VariableView)
            if view.value is not None:
                _check(name, view.value, found)
    except (Forbidden, Refused) as error:
        found.warnings[f"variables were not checked: {error}"] = None
    return found


async def _names(client: Client) -> AsyncIterator[str]:
    """Yield the names of all variables. Each page says where the next one begins."""
    # Names are hashed into slots. This empty page points to the start of the first slot.
    page = VariableNames((), 0, "")
    while page.slot < SLOTS:
        asked = ListVariables(page.slot, page.first)
        page = expect(await client._sender.read(asked), VariableNames)
        for name in page.names:
            yield name


def _check(name: str, data: bytes, found: VariableFindings) -> None:
    """Try to decode one variable, and add any problems to ``found``.

    If decoding may have failed only because a class is not imported here, that is a warning.
    """
    hint = Any
    unknown = []
    # A payload may end with a description of the types that it was written with.
    if tail := split_description(data)[1]:
        types = stored_types(tail)
        hint = _hint_for(types.root, types)
        unknown = [each.name for each in types.classes if find_imported(each.name) is None]
    with collecting_doubts() as doubts, noting_differences() as differences:
        try:
            # With ``keeps_type``, a value gets its stored class even where the hint is ``Any``.
            payloads.decode_payload(data, hint, "value", keeps_type=True)
        except InvalidInput as error:
            # The error is certain if it reports an ambiguous change, or if all of the value's
            # classes were found.
            if needs_declaration(error) or (tail and not unknown):
                found.unreadable[name] = str(error)
            else:
                what = escaped(f"of the class {unknown[0]}" if unknown else f"such as {name!r}")
                text = f"variables {what} were not checked: import their classes in the app"
                found.warnings[text] = None
    # ``kept`` describes stored fields that the current class lacks, and that a copy would lose.
    found.warnings |= {
        f"update() of a variable would be refused if it returned a copy: {kept.loss}": None
        for kept in differences.kept.by_class.values()
    }
    for doubt in doubts:
        found.doubts.setdefault(doubt, f"variable {name}")


def _hint_for(stored: Any, types: StoredTypes) -> Any:
    """The current form of a stored type. Where it is ``Any``, the reader finds the class by itself,
    except for a ``TypedDict``.
    """
    match stored:
        case int():  # an index into the list of stored classes
            return find_imported(types.classes[stored].name) or Any
        case ["list", item]:
            return list[_hint_for(item, types)]  # type: ignore[misc]
        case ["dict", key, item, "dict"]:  # the last element names the class of the mapping
            return dict[_hint_for(key, types), _hint_for(item, types)]  # type: ignore[misc]
    return Any
