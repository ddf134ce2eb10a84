"""Classes in modules whose annotations are strings are stored like any others."""

from __future__ import annotations

from typing import Annotated, NotRequired, TypedDict

import pytest

import flowactor as fa
from flowactor.codec.payloads.api import decode_payload, encode_payload


class Customer(TypedDict):
    name: str
    phone: NotRequired[str]
    age: Annotated[NotRequired[int], "in years"]


def test_a_key_that_is_not_required_may_be_missing():
    """Python lists such keys as required, but the value is accepted and comes back."""
    data = encode_payload({"name": "Ann"}, Customer, "customer")
    assert decode_payload(data, Customer, "customer") == {"name": "Ann"}
    with pytest.raises(fa.InvalidInput, match="'name' is missing"):
        encode_payload({"phone": "1"}, Customer, "customer")
