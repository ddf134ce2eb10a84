"""Decodes text files in the encodings in which editors, shells and spreadsheets save them."""

import json
from collections.abc import Iterator
from io import BufferedReader, TextIOWrapper

from flowactor.errors import MalformedDataError


def decode_text(data: bytes) -> str:
    """Decode UTF-8, UTF-16 or UTF-32, with or without a byte-order mark.

    Input without a mark must begin with two ASCII characters, as JSON does.

    Raises:
        MalformedDataError: it has another encoding. The message has the first byte that shows it.
    """
    encoding = json.detect_encoding(data)
    try:
        return data.decode(encoding)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        wanted = "UTF-8" if encoding.startswith("utf-8") else encoding.upper()
        raise MalformedDataError(
            f"not {wanted}: byte 0x{data[error.start]:02x} in line {line}. Save it as UTF-8"
        ) from error


def utf8_lines(file: BufferedReader) -> Iterator[bytes]:
    """The lines of a file as UTF-8 without a byte-order mark, if ``decode_text`` could read it."""
    encoding = json.detect_encoding(file.peek(4)[:4])
    if encoding == "utf-8":
        yield from file
        return
    text = TextIOWrapper(file, encoding, "replace", newline="\n")
    try:
        for line in text:
            yield line.encode()
    finally:
        text.detach()  # the caller closes the file
