"""The search for blob ids in bytes."""

from flowactor.codec.blob_ids import find_blob_ids

FIRST, SECOND = "fablob_" + "0123456789abcdef" * 2, "fablob_" + "f" * 32


def test_ids_are_found_anywhere_sorted_and_once():
    """Neither the surrounding bytes nor further digits hide an id."""
    data = f"\0{SECOND}{FIRST}00 x{SECOND}".encode()
    assert find_blob_ids(data) == [FIRST, SECOND]


def test_a_truncated_id_does_not_hide_the_next_one():
    """The first two letters of an id are also hexadecimal digits."""
    assert SECOND in find_blob_ids(f"{FIRST[:-2]}{SECOND}".encode())


def test_other_strings_are_not_ids():
    """An id needs its prefix and all its digits."""
    assert find_blob_ids(f"{FIRST[:-1]} {FIRST[1:]} {FIRST.upper()}".encode()) == []
