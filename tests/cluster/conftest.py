"""Fixtures for tests of whole nodes."""

import pytest

from tests.cluster.harness import OUTSIDE


@pytest.fixture(autouse=True)
def _fresh_world():
    OUTSIDE.reset()
