"""A node prints Django's two lines for each task only if the project's logging asks for them."""

import logging
from contextlib import contextmanager

import pytest
from django.test import override_settings

from flowactor.cli.node_logging import _TASK_LOGGERS, _hide_task_lines

INFO, WARNING = logging.INFO, logging.WARNING
OWN = logging.NullHandler()
CASES = {
    "nothing": ({}, False),
    "root at warning": ({"": (WARNING, logging.NullHandler())}, False),
    "mails for errors": ({"django": (INFO, logging.NullHandler(logging.ERROR))}, False),
    "root at info": ({"": (INFO, logging.NullHandler())}, True),
    "handler for django": ({"django": (INFO, logging.NullHandler())}, True),
    "level for tasks": ({"django.tasks": (INFO, OWN)}, True),
}


@contextmanager
def loggers(given):
    """Set the levels and handlers of loggers by name. The others get the defaults of a node."""
    defaults = {"": (INFO, OWN), "django": (INFO,)} | dict.fromkeys(_TASK_LOGGERS, (0,))
    try:
        with pytest.MonkeyPatch.context() as patch:
            for name, (level, *handlers) in (defaults | given).items():
                patch.setattr(logging.getLogger(name), "level", level)
                patch.setattr(logging.getLogger(name), "handlers", handlers)
            logging.root.setLevel(logging.root.level)  # this clears the loggers' caches
            yield
    finally:
        logging.root.setLevel(logging.root.level)


def has_lines(level=INFO):
    _hide_task_lines(OWN, level)
    logger = logging.getLogger("django.tasks")
    assert logger.isEnabledFor(logging.ERROR)
    return logger.isEnabledFor(INFO)


@pytest.mark.parametrize("case", CASES)
def test_the_projects_handlers_and_levels_decide(case):
    """The line for a failed task always stays."""
    given, is_wanted = CASES[case]
    with loggers(given):
        assert has_lines() == is_wanted


def test_a_later_configuration_brings_the_lines_back():
    """So does ``--log-level debug``."""
    with loggers({}):
        assert not has_lines()
        assert not logging.getLogger("django_tasks").isEnabledFor(INFO)
        assert has_lines(logging.DEBUG)
        with override_settings(LOGGING={"loggers": {"django": {"level": "INFO"}}}):
            assert has_lines()
