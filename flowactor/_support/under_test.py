"""Tells whether tests are running. They must not send work to a developer's real cluster.

That pytest has been imported proves nothing, because some libraries import it in production.
"""

import os
import sys
from typing import Final

OUTSIDE_VARIABLE: Final = "FLOWACTOR_OUTSIDE_TESTS"
"""The pytest plugin lists here the addresses that ``FLOWACTOR_CONNECT`` had before the first test.
The subprocesses of tests inherit it.
"""


def is_django_testing() -> bool:
    """True under ``manage.py test`` and pytest-django, which call ``setup_test_environment``.

    Django has no public flag for this. ``mail.outbox`` may also exist during development.
    """
    state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    return hasattr(state, "saved_data")


def is_inside_a_test() -> bool:
    """True during a test and its fixtures, but not while pytest imports the tests."""
    return "PYTEST_CURRENT_TEST" in os.environ or is_django_testing()


def is_testing() -> bool:
    """True under pytest or Django's test runner, and in the processes that pytest's tests start."""
    return OUTSIDE_VARIABLE in os.environ or "PYTEST_VERSION" in os.environ or is_inside_a_test()


def is_test_runner() -> bool:
    """True in the process that runs the tests, and in its forks."""
    return is_django_testing() or (is_testing() and "_pytest.main" in sys.modules)


def addresses_outside_tests() -> str | None:
    """The addresses of the developer's own environment, or None if they are unknown."""
    if OUTSIDE_VARIABLE not in os.environ and is_test_runner():
        return None
    return os.environ.get(OUTSIDE_VARIABLE, "")
