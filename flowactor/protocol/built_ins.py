"""The contract between nodes and the built-in workflows, such as bulk operations and backups.

The client package defines these workflows and a node executes them, so both import this module.
"""

from collections.abc import Mapping
from contextvars import ContextVar
from typing import Final

from flowactor.identity import BACKUP_TYPE, DEBOUNCE_TYPE, QUEUE_TYPE, SCHEDULE_TYPE
from flowactor.protocol.bulk import BULK_TYPE
from flowactor.protocol.validation import Serve
from flowactor.security import Role
from flowactor.workflow.messaging.queries import query_step

ENGINE_STEPS: Final[set[object]] = {query_step.function}
"""The functions of the built-in steps, which never wait for a step slot. The modules that define
such steps add them here.
"""
SERVE: Final[ContextVar[Serve]] = ContextVar("flowactor_serve")
"""The function through which a built-in step sends requests to the node that executes it."""

ROLES: Final[Mapping[str, Role]] = {
    BACKUP_TYPE: Role.ADMIN,
    BULK_TYPE: Role.OPERATOR,
    DEBOUNCE_TYPE: Role.OPERATOR,
    QUEUE_TYPE: Role.OPERATOR,
    SCHEDULE_TYPE: Role.OPERATOR,
}
"""The role that is needed to start or change each built-in type. A test lists all of them."""


def role_for(workflow_type: str) -> Role:
    """The role that is needed to start or change a run of this type."""
    return ROLES.get(workflow_type, Role.OPERATOR)
