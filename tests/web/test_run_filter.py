"""The search and the menus of the list of runs, when they are used together."""

import html

import pytest

from tests.web.workflows import Order

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def order(node):
    return node.client.start(Order.run, "good", id="waiting")


@pytest.mark.parametrize(
    "chosen",
    [
        {"type": "Order", "q": "type=Long"},
        {"status": "running", "q": "status=failed"},
        {"since": "7d", "q": "since=2200-01-01"},
    ],
    ids=["type", "status", "since"],
)
def test_a_menu_does_not_override_the_search(visitor, order, chosen):
    """The heading names both conditions, so a bulk action must not reach a run that fails one."""
    assert "run-" + order.run_id not in visitor.get("/", params=chosen).text
    address = visitor.build_request("GET", "/apply", params=chosen).url
    visitor.send_form("/apply?action=terminate", str(address), action="terminate", confirmed="9")
    assert order.describe().status.is_open


def test_a_menu_narrows_the_search(visitor, order):
    """A run that meets both conditions is found."""
    q = "type=Order,Long status=open since=2d"
    chosen = {"type": "Order", "status": "running", "since": "1h", "q": q}
    assert "1 running run of Order" in html.unescape(visitor.get("/", params=chosen).text)
