"""A crash test of the shop."""

from checks import reset, rows
from shop import app, order

from flowactor.testing import check_every_crash


def test_an_order_survives_every_crash() -> None:
    check_every_crash(app, order, ("lamp", 4200), real_steps=True, setup=reset, state=rows)
