"""Turns the bytes of users' files into text. ``open_text`` is the only place that decodes them."""

import json
from io import BufferedReader, BytesIO, TextIOWrapper
from typing import Final

from flowactor.errors import MalformedDataError

UNDECODABLE: Final = "\N{REPLACEMENT CHARACTER}"
"""Marks the invalid bytes in a text that was read with ``errors="replace"``."""


def open_text(
    file: BufferedReader, errors: str = "strict", newline: str | None = ""
) -> TextIOWrapper:
    """Read a binary file as Unicode text, by the rules of Python's ``json``.

    The text is UTF-8, unless a byte-order mark or the zero bytes of its first character show that
    it is UTF-16 or UTF-32. The mark is dropped. Code pages such as Windows-1252 cannot be told
    apart, so their bytes are invalid. ``errors`` and ``newline`` are as for ``open``.
    """
    return TextIOWrapper(file, json.detect_encoding(file.peek(4)[:4]), errors, newline)


def decode_text(data: bytes, errors: str = "strict") -> str:
    """Return all the text that ``open_text`` reads from ``data``.

    Pass ``errors="replace"`` only if each line stands alone, and one bad line must not invalidate
    the others. The caller must then refuse any value that contains ``UNDECODABLE``.

    Raises:
        MalformedDataError: a byte is invalid. The message names the byte and its line.
    """
    try:
        return open_text(BufferedReader(BytesIO(data)), errors).read()
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise MalformedDataError(
            f"not {error.encoding.upper()}: byte 0x{error.object[error.start]:02x} in line {line}."
            " Save it as UTF-8"
        ) from error
