"""The switch interval is shorter only while a node or a worker needs that."""

import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowactor.concurrency.gil.switch_interval import SWITCH_SECONDS_MAX, _SwitchInterval

CHANGES = st.tuples(st.sampled_from("abc"), st.sampled_from([None, 0, 0.02]))


@given(st.sampled_from([0.0001, 0.005, 0.05]), st.lists(CHANGES))
def test_the_last_release_restores_the_interval_of_the_program(original, changes):
    """Meanwhile the longest request wins, and a shorter interval of the program is kept."""
    before, interval, requests = sys.getswitchinterval(), _SwitchInterval(), {}
    sys.setswitchinterval(original + 1e-7)
    try:
        for owner, seconds in [*changes, *((owner, None) for owner in "abc")]:
            if seconds is None:
                interval.release(owner)
                requests.pop(owner, None)
            else:
                interval.request(owner, seconds)
                requests[owner] = seconds
            usual = min(original, SWITCH_SECONDS_MAX)
            expected = max(usual, *requests.values()) if requests else original
            assert sys.getswitchinterval() == pytest.approx(expected)
    finally:
        sys.setswitchinterval(before + 1e-7)
