"""For ``pytest --crash-test --ds store.settings store/tests.py``, which needs pytest-django."""

import pytest


def pytest_itemcollected(item: pytest.Item) -> None:
    """A second receipt is better than none."""
    item.add_marker(pytest.mark.crash_test(may_repeat=["an email"]))
