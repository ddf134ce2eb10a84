"""How many connections steps may hold. ``tests/ext/django`` tries it on PostgreSQL."""

import pytest

from flowactor.limits import CONNECTIONS_MIN
from flowactor.orms.django.budget import Usage, allowed_connections


def grow(processes, others, *, are_long=False):
    """The connections of processes that all read the same usage, and then take what it allows."""
    own, history = CONNECTIONS_MIN, []
    for _ in range(50):
        usage = Usage(100, others + processes * own, own)
        own = allowed_connections(usage, own if are_long else 0)
        history.append(own)
    return own, others + processes * max(history)


@pytest.mark.parametrize(("others", "expected"), [(0, 40), (40, 20), (95, CONNECTIONS_MIN)])
def test_steps_take_half_of_what_is_available(others, expected):
    """A fifth of the limit is not available to them."""
    assert grow(1, others)[0] == expected


@pytest.mark.parametrize("processes", [1, 2, 3, 5, 8, 12, 20])
def test_many_processes_together_stay_below_the_limit(processes):
    """This holds although none of them knows of the others."""
    assert grow(processes, 10)[1] <= 90


def test_long_steps_get_all_that_is_available():
    """They may be waiting for steps that have not connected yet."""
    assert grow(1, 10, are_long=True) == (69, 79)
