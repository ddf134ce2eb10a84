"""Keys of a caller's JSON that are equal once they are converted."""

from dataclasses import dataclass
from decimal import Decimal
from uuid import UUID

import pytest
from pydantic import BaseModel, Field, RootModel, field_validator

from flowactor.codec.json.api import decode_api_json
from flowactor.codec.payloads.types import TypeMismatch


class Stock(BaseModel):
    by_shelf: dict[int, int] = Field({}, alias="byShelf")
    flags: dict[bool, int] = {}

    @field_validator("by_shelf")
    @classmethod
    def _without_empty_shelves(cls, shelves: dict[int, int]) -> dict[int, int]:
        return {shelf: count for shelf, count in shelves.items() if count}


@dataclass
class Depot:
    rooms: dict[int, list[Stock]]


TWICE = {"1": 5, "01": 6}


@pytest.mark.parametrize(
    ("hint", "given", "path"),
    [
        (dict[int, int], TWICE, "['01']"),
        (dict[Decimal, int], {"1": 5, "1.0": 6}, "['1.0']"),
        (dict[UUID, int], {"a" * 32: 5, "A" * 32: 6}, f"['{'A' * 32}']"),
        (RootModel[dict[int, int]], TWICE, "['01']"),
        (Stock, {"flags": {"true": 5, "yes": 6}}, ".flags['yes']"),
        (Depot, {"rooms": {"7": [{}, {"byShelf": TWICE}]}}, ".rooms['7'][1].byShelf['01']"),
    ],
    ids=["int", "decimal", "uuid", "root", "lax", "nested"],
)
def test_the_later_key_is_refused(hint, given, path):
    """Otherwise its value would silently replace that of the earlier key."""
    with pytest.raises(TypeMismatch, match="the same key as") as caught:
        decode_api_json(given, hint)
    assert caught.value.path == f"{path}.[key]"


def test_different_keys_are_accepted():
    """Strings are not converted, and a validator may still remove entries."""
    assert decode_api_json(TWICE, dict[str, int]) == TWICE
    assert decode_api_json({"byShelf": {"1": 0, "02": 3}}, Stock).by_shelf == {2: 3}
