"""A test of the whole service, in which two weeks pass."""

from api import api
from checks import reset, rows
from fastapi.testclient import TestClient

from flowactor.testing import SkippingClock


def test_a_review_is_requested(flowactor_clock: SkippingClock) -> None:
    reset()
    with TestClient(api) as http:
        http.post("/orders/lamp?cents=4200")
        flowactor_clock.skip_blocking(days=13)
        assert rows()["emails"] == []
        flowactor_clock.skip_blocking(days=1)
        assert [email.subject for email in rows()["emails"]] == ["How is your lamp?"]
