"""Truncates texts to a size that may be recorded."""

from flowactor.codec.blob_ids import without_blob_keys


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


def shown(value: object) -> str:
    """The beginning of a value's ``repr``, for an error message."""
    try:
        # Hiding keys shortens the text. A key that the slice cuts in two must stay out of view.
        return f"{without_blob_keys(repr(value)[:1000]):.80}"
    except ValueError:  # Python does not print integers of thousands of digits
        return f"a very large {type(value).__name__}"
