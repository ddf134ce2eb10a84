"""The state that applies only while Django's tests run. The settings name the developer's own
cluster, whose nodes use the real database, so a test must not send work there.
"""

import sys
from collections.abc import Mapping
from typing import Any, Final

import attrs

import flowactor as fa


@attrs.define
class LocalNodeState:
    """The node that ``testing.local_node`` has started.

    Attributes:
        shared: the connections of the test that steps have to use too, by alias.
        client: None until the node has started.
    """

    shared: Mapping[str, Any]
    client: "fa.sync.Client | None" = None


NODES: Final[list[LocalNodeState]] = []
"""Empty, or the one node that is running."""


def is_testing() -> bool:
    """True under ``manage.py test`` and pytest-django, which call ``setup_test_environment``.

    Django has no public flag for this. ``mail.outbox`` may also exist during development.
    """
    state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    return bool(NODES) or hasattr(state, "saved_data")
