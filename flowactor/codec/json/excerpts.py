"""Leaves out the end of a large value before it is converted to JSON for display.

Parsing a payload is fast, but converting it costs twenty times as much. A page that shows only the
first characters of a value therefore converts only the items that it can show.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, TypeVar

from cbor2 import CBORTag

from flowactor.codec.payloads.forms import NO_FIRST_FORM, UNDECLARED, is_annotated, reordered
from flowactor.codec.payloads.types import object_in

T = TypeVar("T")

_ITEMS_MIN: Final = 40
"""Shorter lists and mappings stay whole, because the wire form uses them for its own structure."""
_SEPARATOR_CHARACTERS: Final = 2


class Excerpt:
    """Takes the beginning of one value, in the order in which its JSON is written.

    Args:
        characters: about how long the JSON of the excerpt must be.

    Attributes:
        is_whole: False once something has been left out.
    """

    def __init__(self, characters: int) -> None:
        self._characters_left = characters
        self.is_whole = True

    def of(self, plain: Any) -> Any:
        """Copy a wire form, without the last items of its long lists and mappings."""
        self._characters_left -= _SEPARATOR_CHARACTERS
        if isinstance(plain, str | bytes):
            self._characters_left -= len(plain)
        elif isinstance(plain, list | tuple):
            return [self.of(item) for item in self._first(plain)]
        elif isinstance(plain, CBORTag):
            return self._of_tag(plain)
        elif isinstance(plain, Mapping):
            return {self._key(key): self.of(item) for key, item in self._first(plain.items())}
        return plain

    def _of_tag(self, tag: CBORTag) -> Any:
        """Count only the part that a page shows, which is not the name of the type."""
        if not is_annotated(tag):
            name, inner = object_in(tag)
            return CBORTag(tag.tag, [name, self.of(inner)])
        name, first, rest = tag.value
        if first is NO_FIRST_FORM:
            return CBORTag(tag.tag, [name, first, self.of(rest)])
        if name != UNDECLARED and isinstance(first, Mapping):
            match rest:
                case {"order": order}:  # a dict whose keys were sorted
                    return self.of(reordered(first, order))
        return CBORTag(tag.tag, [name, self.of(first), rest])

    def _key(self, key: T) -> T:
        self._characters_left -= len(key) if isinstance(key, str) else 1
        return key

    def _first(self, items: Iterable[T]) -> Iterator[T]:
        for number, item in enumerate(items):
            if number >= _ITEMS_MIN and self._characters_left <= 0:
                self.is_whole = False
                return
            yield item
