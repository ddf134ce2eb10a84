"""Keeps the message of an error that shows a value which cannot be stored. Since level 9.

Python builds the message of ``RuntimeError(inner)`` from its argument each time. So the failure
records how each replaced part was printed, and the rebuilt error gets a part that prints the same.
Only text that the message contains is recorded, so nothing else about such a value is revealed.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from flowactor.workflow.engine.library_errors import NotStored, print_as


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
