"""A test of the workflow's logic."""

import pytest
from billing import charge, order

import flowactor as fa
from flowactor.testing import SkippingClock


@pytest.fixture
def flowactor_app() -> fa.App:
    return fa.App([order])


def test_order(flowactor_client: fa.sync.Client, flowactor_clock: SkippingClock) -> None:
    with charge.replaced(lambda cents: f"paid {cents}"):
        run = flowactor_client.start(order, "lamp", 4200)
        flowactor_clock.skip_blocking(days=14)
    assert run.result() == "paid 4200"
