"""A value that one version of Python has stored can be read by every other version."""

from typing import Optional, Union

import cbor2
import pytest

import flowactor as fa
from flowactor.codec.payloads.api import decode_payload
from flowactor.codec.payloads.forms import annotated

# ruff: noqa: UP007, UP045  # the old spellings are the subject
ROWS = dict[str, int] | dict[str, Union[tuple[int, Optional[str]], int, None]]


def read(name):
    return decode_payload(cbor2.dumps(annotated(name, {"a": None})), ROWS, "rows")


@pytest.mark.parametrize(
    "name",
    [
        "dict[str, Union[tuple[int, Optional[str]], int, None]]",
        "dict[str, tuple[int, str | None] | int | None]",
    ],
)
def test_a_member_of_a_union_is_found_by_either_spelling(name):
    """Its stored name is the ``repr`` of its hint, which changed in Python 3.14."""
    assert read(name) == {"a": None}


@pytest.mark.parametrize(
    "name",
    ["dict[str, tuple[int | str, None] | int | None]", "]], Union[", "Optional[" * 1000],
    ids=["other type", "unbalanced", "long"],
)
def test_other_names_match_no_member(name):
    """Only the spelling of unions may differ."""
    with pytest.raises(fa.InvalidInput):
        read(name)
