"""A unit test of a step."""

from checks import engine, reset, rows
from shop import charge

from flowactor.testing import step_attempt


def test_a_payment_is_stored() -> None:
    reset()
    with step_attempt(resources=engine):
        charge.function("lamp", 4200)
    assert [payment.cents for payment in rows()["payments"]] == [4200]
