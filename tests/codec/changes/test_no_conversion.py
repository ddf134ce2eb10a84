"""An edit of a class neither converts a stored field nor replaces it with a default."""

import enum
from dataclasses import field, make_dataclass

import pydantic
import pytest

import flowactor as fa
from flowactor.codec.payloads.api import decode_payload, encode_payload
from flowactor.workflow import definition_of
from tests.workflow.driver import Driver


def to_cents(price):
    price.amount *= 100


def model(**fields):
    validator = pydantic.field_validator("*")(lambda euros: euros * 100)
    config = pydantic.ConfigDict(frozen=True)
    return pydantic.create_model(
        "Price", __config__=config, __validators__={"cents": validator}, **fields
    )


PLAIN = make_dataclass("Price", [("amount", int)])
CONVERTING = make_dataclass("Price", [("amount", int)], namespace={"__post_init__": to_cents})


def read_as(cls, value):
    return decode_payload(encode_payload(value, type(value), "v"), cls, "v", keeps_type=True)


@pytest.mark.parametrize("old", [PLAIN, CONVERTING])
@pytest.mark.parametrize(
    "new",
    [
        model(amount=(int, pydantic.Field(0, alias="Amount"))),
        make_dataclass("Price", [("amount", int, field(default=0, init=False))]),
        CONVERTING,
    ],
)
def test_a_result_keeps_its_field(old, new):
    """The run passes the field to a timer, so the replay would notice any other value."""

    def order_with(cls):
        @fa.step(name="quote")
        def quote() -> cls:
            return cls(amount=5)

        @fa.workflow
        async def order() -> None:
            await fa.sleep((await quote()).amount)

        return order

    driver = Driver(order_with(old))
    driver.execute()
    driver.definition = definition_of(order_with(new))
    driver.fail_over()
    assert driver.run() is None


def test_a_value_that_may_be_a_callers_dict_is_not_guessed():
    """A dict would have to be converted, and an object must not be."""
    with pytest.raises(fa.InvalidInput, match="would change the stored field 'amount'"):
        read_as(model(amount=(int, ...)), PLAIN(5))


def test_a_field_that_leaves_the_constructor_keeps_its_value():
    """The constructor would give it the default."""
    new = make_dataclass("Price", [("amount", int, field(default=0, init=False))])
    assert read_as(new, PLAIN(5)).amount == 5


def test_a_new_field_follows_validate_default():
    """The stored field is not validated again."""
    new = model(amount=(int, ...), fee=(int, pydantic.Field(2, validate_default=True)))
    assert dict(read_as(new, model(amount=(int, ...))(amount=5))) == {"amount": 500, "fee": 200}


@pytest.mark.parametrize("kind", [enum.Enum, enum.IntEnum, enum.Flag])
def test_a_boolean_does_not_become_a_member(kind):
    """True equals 1, which is whatever member comes first."""
    with pytest.raises(fa.InvalidInput, match="got True"):
        read_as(kind("State", "OFF ON"), True)
