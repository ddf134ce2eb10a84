"""Keys of undeclared classes may have a ``__hash__`` and an ``__eq__`` that only read fields."""

from dataclasses import dataclass
from typing import Any

import attrs
import pydantic
import pytest

import flowactor as fa
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads import declared_classes
from tests.codec.undeclared import RAN, Hashed, ran

HINTS = {"x": Any}


@dataclass(frozen=True)
class Sku:
    x: Any
    label: str = ""

    def __hash__(self) -> int:
        """The label does not count."""
        return hash(self.x)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Sku):
            return NotImplemented
        return self.x == other.x


@attrs.frozen(eq=False)
class Pair:
    x: int
    y: int = 0

    def __hash__(self) -> int:
        return hash((type(self), self.x)) ^ hash(self.y)

    def __eq__(self, other: Any) -> bool:  # noqa: PYI032
        return type(other) is type(self) and (self.x, self.y) == (other.x, other.y)


@dataclass(eq=False)
class Branches:
    x: int

    def __hash__(self) -> int:
        return self.x

    def __eq__(self, other: object) -> bool:
        if self is other:
            return True
        if isinstance(other, self.__class__):
            return self.x == other.x
        return False


class User(pydantic.BaseModel):
    x: int

    def __hash__(self) -> int:
        return hash(self.x)


class Inherits(Sku):
    pass


@dataclass(frozen=True)
class ReadsProperty:
    x: int

    @property
    def key(self) -> int:
        return ran("property")

    def __hash__(self) -> int:
        return hash(self.key)


@dataclass(frozen=True)
class ReadsPart:
    x: Any

    def __hash__(self) -> int:
        return hash(self.x.x)


@dataclass(frozen=True)
class Unchecked:
    x: int

    def __hash__(self) -> int:
        return hash(self.x)

    def __eq__(self, other: Any) -> bool:  # noqa: PYI032
        return self.x == other.x


@dataclass(frozen=True)
class WrongBranch:
    x: int

    def __hash__(self) -> int:
        return hash(self.x)

    def __eq__(self, other: Any) -> bool:  # noqa: PYI032
        if isinstance(other, WrongBranch):
            return True
        return self.x == other.x


@dataclass
class Assigns:
    x: int

    def __hash__(self) -> int:
        self.x = 2
        return 0


@dataclass(frozen=True)
class NoSource:
    x: int
    __hash__ = eval("lambda self: hash(self.x)")


def received(value: Any) -> Any:
    """Check the value as a node in another process does."""
    data = payloads.for_request(payloads.encode_arguments, [value], HINTS, "query")
    declared_classes._SENT.clear()
    RAN.clear()
    return payloads.decode_arguments(data, HINTS, 1, "query", strict=True)[0]


@pytest.mark.parametrize("cls", [Sku, Pair, Branches, User, Inherits])
def test_keys_that_only_read_their_fields_need_no_declaration(cls: type):
    """They arrive equal, as keys of a dict and as elements of sets."""
    one, two = cls(x=1), cls(x=2)
    value = [{one: "a", two: "b"}, {one, two}, frozenset({(one, two)})]
    assert received(value) == value


@pytest.mark.parametrize(
    "key",
    [
        *(cls(1) for cls in (ReadsProperty, Unchecked, WrongBranch, Assigns, NoSource)),
        ReadsPart(Sku(1)),
        Sku(Hashed(1)),
    ],
    ids=lambda key: type(key).__name__,
)
def test_keys_that_could_run_other_code_are_refused(key: Any):
    """That includes a property of the other key, and the ``__hash__`` of a field."""
    with pytest.raises(fa.InvalidInput, match="does not declare"):
        received({key})
    assert not RAN
