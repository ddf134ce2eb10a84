"""A node lists the fields of its app before it serves, so that must be quick and never fail."""

import dataclasses

import flowactor as fa
from flowactor.codec.payloads import declared_classes
from flowactor.codec.payloads.types import type_name
from flowactor.workflow.known_fields import field_checksum, known_fields


@dataclasses.dataclass
class Order:
    cents: int


class FromEnvironment(type):
    def __getattr__(cls, name):
        raise KeyError(name)


class Settings(metaclass=FromEnvironment):
    pass


def total(first: Order | None, others: list[Order]) -> dict[str, Order]:
    return {"first": first, "last": others[-1]}


CENTS = field_checksum(type_name(Order), "cents")


def test_a_class_may_raise_any_error_for_a_missing_attribute():
    """The workflow only names that class, and stores none of its objects."""

    @fa.workflow
    async def pay(order: Order) -> str:
        return Settings.CURRENCY

    assert known_fields(fa.App([pay])) == (CENTS,)


def test_each_class_is_searched_once(monkeypatch):
    """A search for each hint would keep the node of a large app from serving for minutes."""

    @fa.workflow
    async def pay(order: Order) -> None:
        total(order, [order])

    app = fa.App([pay])
    searched = []
    related_to = declared_classes._related_to
    monkeypatch.setattr(
        declared_classes, "_related_to", lambda cls: searched.append(cls) or related_to(cls)
    )
    assert known_fields(app) == (CENTS,)
    assert searched.count(Order) == 1
