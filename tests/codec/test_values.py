"""``fa.encode_value`` and ``fa.decode_value``."""

from dataclasses import dataclass
from decimal import Decimal

import pytest

import flowactor as fa


@dataclass
class Invoice:
    total: Decimal


def test_values_come_back_with_their_types():
    """A value is decoded as it was encoded, with or without a type."""
    invoices = [Invoice(Decimal("1.50"))]
    assert fa.decode_value(fa.encode_value(invoices, list[Invoice]), list[Invoice]) == invoices
    assert fa.decode_value(fa.encode_value({"at": (1, b"x")})) == {"at": (1, b"x")}


@pytest.mark.parametrize("data", [b"", b"\xff", "text", b"\x01"], ids=repr)
def test_other_data_is_refused(data):
    """Anything but an encoded value of the type raises ``InvalidInput``."""
    with pytest.raises(fa.InvalidInput):
        fa.decode_value(data, Invoice)
