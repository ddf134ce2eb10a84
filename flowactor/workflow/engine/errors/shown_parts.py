"""Preserves the message of an error whose arguments cannot be stored. Since level 9.

Suppose that a step raises ``RuntimeError(connection)``. The connection cannot be stored, so
``failure_fields`` replaces it with a placeholder such as ``"<Connection>"``. Python builds the
message from the error's arguments each time, so the workflow would see a different message.

To prevent that, ``shown_parts`` records the ``str`` and the ``repr`` of each replaced part, and
``restore_shown`` gives the rebuilt error a substitute that prints the same. Only text that the
message contains is recorded, so nothing else about the value is revealed.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from flowactor.workflow.engine.errors.library_errors import NotStored, print_as


class ShownValue(str):  # noqa: SLOT000  # the codec stores its attribute
    """Takes the place of a value whose ``repr`` is part of a message."""

    shown = ""

    def __repr__(self) -> str:
        return self.shown


def shown_parts(
    given: Any,
    stored: Any,
    in_message: Callable[[str], str | None],
    path: tuple[str | int, ...] = (),
) -> Iterator[list[Any]]:
    """Yield the path, the ``str`` and the ``repr`` of each part that a description has replaced.
    ``in_message`` returns a string as it appears in the message, or None if it does not.

    ``given`` is the original value, and ``stored`` is the same value with descriptions. A path
    lists the keys and indexes that lead to a part.
    """
    if given is stored:
        return
    if type(stored) is list:
        for index, pair in enumerate(zip(given, stored, strict=False)):
            yield from shown_parts(*pair, in_message, (*path, index))
    elif type(stored) is dict:
        for key, item in given.items():
            if type(key) is str and key in stored:
                yield from shown_parts(item, stored[key], in_message, (*path, key))
    else:
        with suppress(Exception):  # users' code
            texts = [in_message(str(given)), in_message(repr(given))]
            if texts != [None, None]:
                yield [list(path), *texts]


def restore_shown(fields: dict[str, Any], parts: list[list[Any]]) -> None:
    """Replace the descriptions in an error's fields with parts that print like the originals."""
    # ``text`` is the original ``str``, and ``shown`` the ``repr``. Either may be None.
    for (*path, last), text, shown in parts:
        holder: Any = fields
        for key in path:
            holder = holder[key]
        if isinstance(old := holder[last], NotStored):
            print_as(old, text, shown)
        elif shown is not None:
            holder[last] = ShownValue(old if text is None else text)
            holder[last].shown = shown
        else:
            holder[last] = text
