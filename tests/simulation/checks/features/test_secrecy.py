"""The checker ``secrecy`` finds a marked value however it is stored."""

import zlib
from random import Random

import pytest

from flowactor.ports import RowWrite
from flowactor.simulation.checks.features.secrecy import SecrecyChecker, marked_kinds, marker
from flowactor.simulation.coverage import Coverage
from flowactor.simulation.failure import CheckFailed

VALUE = (marker("card number") + "".join(map(str, range(2000)))).encode()


@pytest.mark.parametrize("level", [1, 3, 6, 9])
def test_compression_does_not_hide_a_marker(level):
    """A marker is found in a stream between other bytes, also if the stream is cut off, continues
    with unrelated bytes, or is compressed again.
    """
    stream, noise = zlib.compress(VALUE, level), Random(1).randbytes(3000)
    assert b"MARKED" not in stream
    for data in (stream, stream[:300], stream[:300] + noise, zlib.compress(stream + bytes(9000))):
        assert "card number" in marked_kinds(noise + data)


def test_random_bytes_have_no_marker():
    """Ciphertext contains what look like zlib headers, and these are not an error."""
    assert not list(marked_kinds(Random(2).randbytes(1_000_000)))


@pytest.mark.parametrize(
    ("key", "values"), [(("run", VALUE), None), (("run",), (1, VALUE.decode()))], ids=["key", "str"]
)
def test_a_marker_in_a_row_is_a_violation(key, values):
    """The failure names the kind of value and the table, whichever column has it."""
    checker = SecrecyChecker(Coverage(), is_encrypted=True)
    with pytest.raises(CheckFailed, match=r"card number is in plain text in a row \(table runs"):
        checker.search_rows([RowWrite("runs", key, values)], 1)
