"""The differences from the previous release that are intended, and have upgrade steps."""

import re

DRAIN_BY_DEFAULT = re.compile(
    r"`flowactor (node|worker) --drain`: default was|has another default for 'drain'"
    r"|NodeConfig\.(drain|winds_down) |Worker\.drain "
)
"""An intended difference. Repeating jobs at every orderly stop was a wrong result."""
BLOB_ENCODING = "breaks programs: flowactor.Blobs.open_sync has another default for 'encoding'"
"""An intended difference. A byte-order mark became part of the first value of an uploaded file."""
ONE_RETRY = re.compile(
    r"\.fork has another default for '(matching|keys)'|flowactor (fork|retry) --(matching|keys)`"
)
"""An intended difference. A retry with the old defaults could repeat a payment."""
PROBLEM_KINDS = "breaks programs: flowactor.Problem.kind "
"""It gains a value for each new kind of problem."""
LATE_STARTS = re.compile(
    r"Schedule has another default for 'catch_up'|schedules put --catch-up`"
    r"|Schedule\.follows_deploys"
)
"""Intended differences. An outage of an hour could drop a monthly run, and now all schedules follow
deploys.
"""
APP_OF_SCENARIO = "breaks tests of users: flowactor.testing.Scenario.app_of() -> App is gone"
"""It returns the same object. Its annotation is now the base class of ``fa.App``, without tasks."""
