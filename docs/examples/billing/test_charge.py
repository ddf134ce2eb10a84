"""A unit test of a step."""

from unittest import mock

from billing import charge

from flowactor.testing import step_attempt


def test_the_card_is_charged() -> None:
    with mock.patch("billing.gateway") as gateway, step_attempt():
        charge.function(4200)
    gateway.charge.assert_called_once()
