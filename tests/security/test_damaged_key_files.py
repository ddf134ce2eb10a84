"""A key file that was edited by hand is read, or refused with the actual cause."""

import json

import pytest

import flowactor as fa
from flowactor.security.key_file import format_ring, parse_ring
from flowactor.security.keys import KeyRing

RING = KeyRing(b"h" * 32, {"k1": b"k" * 32}, "k1")
TEXT = format_ring(RING).decode()


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-be"])
def test_a_key_file_may_be_saved_on_windows(encoding):
    """The keys stay the same."""
    assert parse_ring(TEXT.replace("\n", "\r\n").encode(encoding), "keys") == RING


@pytest.mark.parametrize("number", ["1", "1,0", None, 0, -1, 1.5, [1], ""])
def test_a_damaged_format_does_not_blame_a_newer_version(number):
    """An upgrade would not help."""
    with pytest.raises(fa.ConfigurationError, match=r"the field format must be the number 1$"):
        parse_ring(json.dumps({**json.loads(TEXT), "format": number}).encode(), "keys")


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (TEXT.replace('"format": 1', '"format": 2').encode(), "format 2.*a newer version"),
        (TEXT.replace("k1", "clé").encode("cp1252"), "not UTF-8: byte 0xe9 in line 4"),
        ("\r\n".encode("utf-16"), "it is empty"),
    ],
)
def test_the_cause_is_named(data, cause):
    """Each kind of damage has its own message."""
    with pytest.raises(fa.ConfigurationError, match=cause):
        parse_ring(data, "keys")
