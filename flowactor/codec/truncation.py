"""Truncates strings to a size that may be recorded."""

from itertools import takewhile
from typing import Any

from cbor2 import CBORTag

from flowactor.codec.blob_ids import without_blob_keys
from flowactor.codec.cbor import FrozenMap
from flowactor.codec.payloads.context import CALL
from flowactor.codec.payloads.forms import Stored
from flowactor.limits import LOGGED_TEXT_BYTES_MAX


def shortened(text: str, bytes_max: int) -> str:
    """Return ``text`` if it has at most ``bytes_max`` bytes; otherwise its beginning, followed by
    the original length. Characters that UTF-8 cannot encode become question marks.
    """
    if text.isascii() and len(text) <= bytes_max:
        return text
    # Every character takes at least one byte, so the rest of the text cannot fit.
    data = text[: bytes_max + 1].encode("utf-8", "replace")
    if len(data) <= bytes_max:
        return data.decode()
    note = f"... ({len(text)} characters)"
    return data[: max(0, bytes_max - len(note))].decode("utf-8", "ignore") + note


def cut_for_log(text: str) -> str:
    """Return ``text`` unchanged, unless it is too long for one line of a log."""
    is_short = len(text) <= LOGGED_TEXT_BYTES_MAX
    if is_short and len(text.encode(errors="replace")) <= LOGGED_TEXT_BYTES_MAX:
        return text
    return shortened(text, LOGGED_TEXT_BYTES_MAX)


def cut_lines_for_log(text: str) -> str:
    """Cut each line separately, so that a traceback keeps its last line, which has the error."""
    return "\n".join(map(cut_for_log, text.split("\n")))


def shown(value: object) -> str:
    """The first 80 characters of a value's ``repr``, for an error message."""
    try:
        # ``CALL.work`` is set while a client's value is checked, which must stay cheap.
        text = repr(_clipped(value, [80]) if CALL.work else value)
        # Blob ids can contain secret keys. Hide them in a much longer slice than is shown: hiding
        # shortens the text, and a key that the slice cuts in two must stay out of view.
        return f"{without_blob_keys(text[:1000]):.80}"
    except ValueError:  # Python does not print integers of thousands of digits
        return f"a very large {type(value).__name__}"


def _clipped(value: Any, room: list[int]) -> Any:
    """Copy only the first items of a client's value, so that its ``repr`` is cheap.

    A union creates an error for each member that it tries, and the ``repr`` of the whole value
    could take a second each time. ``room`` holds the remaining number of characters. It is a list
    so that the recursive calls share it.
    """
    kind = type(value)
    room[0] -= 2  # each item takes at least a separator or a pair of brackets
    if kind in (str, bytes):
        return value[:1000]
    if kind in (list, tuple):
        return kind(_clipped(x, room) for x in takewhile(lambda _: room[0] > 0, value))
    if kind in (dict, FrozenMap):
        items = takewhile(lambda _: room[0] > 0, value.items())
        return kind(
            {key[:1000] if type(key) is str else key: _clipped(x, room) for key, x in items}
        )
    if kind is CBORTag:
        return CBORTag(value.tag, _clipped(value.value, room))
    # A ``Stored`` pairs a value with the type that it was written with, and prints as that value.
    return _clipped(value.plain, room) if kind is Stored else value
