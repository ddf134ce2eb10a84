"""An error keeps its type and its message, whatever it wraps."""

import threading
from types import SimpleNamespace
from urllib.error import URLError

import pytest

from flowactor.codec import records
from flowactor.codec.payloads.context import ACTIVE
from flowactor.levels import WRAPPED_ERRORS
from flowactor.limits import LEVEL
from flowactor.workflow.engine.errors.failures import decode_failure, encode_failure


class Declined(Exception):
    def __init__(self, reason):
        self.reason = reason

    def __str__(self):
        return f"declined: {self.reason} ({self.reason!r})"


class Card:
    def __str__(self):
        return "the blue card"

    def __repr__(self):
        return "Card(4242)"


WRAPPERS = [
    RuntimeError,
    KeyError,
    URLError,
    Declined,
    lambda inner: ValueError("while paying", inner, 3),
    lambda inner: OSError(5, inner),
    lambda inner: RuntimeError([1, inner, {"last": inner}]),
    lambda inner: RuntimeError((inner, 1)),
]
INNER = [ConnectionError("the bank does not answer"), TimeoutError(), KeyError("id"), Card()]


def stored(error, level=LEVEL):
    return decode_failure(records.decode(records.encode(encode_failure(error, level=level))))


@pytest.mark.parametrize("outer", WRAPPERS)
def test_the_message_is_kept(outer):
    """Also if it is wrapped twice, and if a workflow raises it again."""
    for inner in (*INNER, *(wrap(INNER[0]) for wrap in WRAPPERS)):
        error = outer(inner)
        for rebuilt in (stored(error), stored(stored(error))):
            assert (type(rebuilt), str(rebuilt)) == (type(error), str(error))


def test_only_the_message_is_revealed():
    """A value that the message does not show is not printed into the history."""
    error = RuntimeError("declined")
    error.card, error.lock = Card(), threading.Lock()
    assert b"4242" not in records.encode(encode_failure(error, level=LEVEL))
    assert "not stored" in str(stored(error).card)


def test_older_runs_see_the_description(monkeypatch):
    """Their replays must get the text that they have seen before."""
    failure = encode_failure(RuntimeError(INNER[0]), level=LEVEL)
    monkeypatch.setattr(ACTIVE, "scheduler", SimpleNamespace(level=WRAPPED_ERRORS - 1))
    assert str(decode_failure(failure)) == "<ConnectionError>"
