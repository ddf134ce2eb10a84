"""``load_one`` accepts exactly one item, whichever way it takes."""

import pytest

from flowactor.codec import cbor


def outcome(load, *arguments, **options) -> str:
    try:
        return repr(load(*arguments, **options))
    except Exception:  # noqa: BLE001  # cbor2 raises errors of several types
        return "refused"


@pytest.mark.parametrize("filler", [b"\x00", b"a", b"\xff"])
def test_items_of_a_known_size_are_read_as_all_others(filler: bytes):
    """With the same value, and not at all if a byte follows or a text is invalid."""
    for first, size in cbor._SIZES.items():
        data = bytes([first]) + filler * (size - 1)
        expected = outcome(cbor.load_unchecked, data, 8, immutable=False)
        assert expected != "refused" or filler == b"\xff"
        assert outcome(cbor.load_one, data, depth_max=8) == expected
        assert outcome(cbor.load_one, data + filler, depth_max=8) == "refused"
