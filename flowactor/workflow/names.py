"""Validates names that are recorded: of types, handlers, steps and variables."""

import re
from collections.abc import Iterable
from typing import Final

from flowactor.codec.old_wording import worded
from flowactor.errors import CallerError, ConfigurationError, InvalidInput
from flowactor.limits import NAME_BYTES_MAX

ALL_LABELS: Final = "*"
"""In a list of labels, stands for every label."""
_LABEL: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.:/-]{0,62}")


def checked_name(name: object, what: str, error: type[CallerError] = InvalidInput) -> str:
    """Return ``name`` if it can be recorded.

    Raises:
        InvalidInput: (or ``error``) it is not a string, is empty, or exceeds ``NAME_BYTES_MAX``.
    """
    if not isinstance(name, str) or not name:
        raise error(
            f"the name of a {what} {worded('must be a non-empty string')}, not {name!r:.80}"
        )
    try:
        size = len(name) if name.isascii() else len(name.encode())
    except UnicodeEncodeError as cause:
        raise error(f"the name of a {what} cannot be stored: {cause}") from None
    if size > NAME_BYTES_MAX:
        raise error(
            f"the name of a {what} has {size} bytes{worded(', but at most')}"
            f" {NAME_BYTES_MAX} are allowed"
        )
    return name


def checked_signal_id(given: object) -> str:
    """Return the id of a signal, or an empty string for None.

    Raises:
        InvalidInput: it is not a string, is empty, or exceeds ``NAME_BYTES_MAX``.
    """
    if given is None:
        return ""
    if not isinstance(given, str) or not given:
        raise InvalidInput(f"the id of a signal must be a non-empty string, not {given!r:.80}")
    return checked_name(given, "signal (its id)")


def is_label(label: object) -> bool:
    """True for a valid label. Labels appear on command lines and in metrics, so they are simple."""
    return isinstance(label, str) and _LABEL.fullmatch(label) is not None


def checked_label(where: str, label: object) -> str:
    """Return ``label`` if it is valid.

    Raises:
        ConfigurationError: it is not.
    """
    if not is_label(label):
        raise ConfigurationError(
            f"{where} is {label!r:.80}, {worded('but it must be')} a label such as"
            ' "gpu": up to 63 letters, digits'
            " and the characters _ . : / -, starting with a letter or a digit"
        )
    return str(label)


def checked_labels(labels: Iterable[str]) -> tuple[str, ...]:
    """Return a list of labels as a tuple. It may contain ``ALL_LABELS``.

    Raises:
        ConfigurationError: it is not a list of valid labels.
    """
    given: object = labels
    if isinstance(given, str | bytes) or not isinstance(given, Iterable):
        raise ConfigurationError(
            f'labels is {given!r:.80}, {worded("but it must be")} a list, such as ["gpu"]'
        )
    return tuple(
        label if label == ALL_LABELS else checked_label("an item of labels", label)
        for label in labels
    )


def has_label(labels: tuple[str, ...], label: str) -> bool:
    """True if ``labels`` includes ``label``, by name or through ``ALL_LABELS``."""
    return label in labels or ALL_LABELS in labels
