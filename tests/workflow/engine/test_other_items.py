"""A new call is told from a call of unknown outcome only if both name their items."""

import cbor2
import pytest

from flowactor.machine.events import EarlierCall
from flowactor.workflow.engine.retries.item_values import values_of
from flowactor.workflow.engine.retries.other_items import OtherItems


def call(name, *args):
    return EarlierCall(-1, ((), name, 0), cbor2.dumps(args))


@pytest.mark.parametrize(
    ("unknown", "new", "differs"),
    [
        (call("charge", "acme", "cid"), ["ann"], True),
        (call("reserve", "bob"), ["ann"], True),
        (call("reserve", "bob"), ["acme"], False),
        (call("reserve", "bob"), [], False),
        (call("reserve", "acme"), ["ann"], False),
        (call("reserve", "ann"), ["acme", "ann"], False),
        (call("reserve", "customer-17"), ["ann"], False),
        (call("reserve", "bob", "customer-17"), ["ann"], False),
        (call("reserve"), ["ann"], False),
    ],
)
def test_a_call_after_the_repeated_charge(unknown, new, differs):
    """The retry has charged Ann again, and the failed run had also charged Bob."""
    repeated = call("charge", "acme", "ann")
    items = OtherItems([unknown], [call("charge", "acme", "bob")])
    values = values_of(call("ship", *new))
    assert items.differ(0, values, repeated.kind, values_of(repeated)) is differs
