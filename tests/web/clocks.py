"""A fixture that gives the dashboard the clock of the test's nodes."""

from functools import partial

import pytest

from flowactor.web.visit import Site
from tests.cluster.harness import TrioClock


@pytest.fixture(autouse=True)
def page_clock(monkeypatch):
    """Pages take the time from the same clock as the nodes."""
    clock = TrioClock()
    monkeypatch.setattr("flowactor.web.site.Site", partial(Site, clock=clock))
    return clock
