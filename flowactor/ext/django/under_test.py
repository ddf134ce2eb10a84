"""The state that applies only while Django's tests run. The settings name the developer's own
cluster, whose nodes use the real database, so a test must not send work there.
"""

from collections.abc import Mapping
from typing import Any, Final

import attrs

import flowactor as fa
from flowactor._support.under_test import is_django_testing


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
    """True if Django uses its test databases, or ``local_node`` is running."""
    return bool(NODES) or is_django_testing()
