"""Defines the roles and accounts that decide what a caller may do.

Each request class states the role that it needs, as ``needs``. An account has a role, and may be
restricted to some workflow types::

    class CancelRun:
        needs = Role.OPERATOR

    account.check(CancelRun.needs, "cancel", "ProcessOrder")
"""

import enum
from typing import Final, Self

from attrs import field

from flowactor._support.lazy_classes import frozen
from flowactor.errors import Forbidden, InvalidInput


class Role(enum.Enum):
    """The rights of an account. Each role includes all before it, except for ``WORKER``."""

    READER = "reader"
    """See runs, their histories and values, and the cluster."""
    OPERATOR = "operator"
    """Start and change runs, and write variables."""
    ADMIN = "admin"
    """Change the cluster: its nodes, groups and settings."""
    NODE = "node"
    """Be a node. Other nodes trust its word, so this role is only in certificates of nodes."""
    WORKER = "worker"
    """Execute steps, and nothing else. A worker sees arguments and decides results, so only
    ``ADMIN`` and ``NODE`` include this role.
    """

    def includes(self, other: "Role") -> bool:
        """Whether this role may do all that ``other`` may."""
        if other is Role.WORKER:
            return self in (Role.WORKER, Role.ADMIN, Role.NODE)
        return self is not Role.WORKER and _ORDER.index(self) >= _ORDER.index(other)

    @classmethod
    def parse(cls, text: str) -> Self:
        """The role with this name.

        Raises:
            InvalidInput: there is none.
        """
        for role in cls:
            if role.value == text:
                return role
        raise InvalidInput(f"{text!r} is not a valid role: use reader, operator, admin or worker")


_ORDER: Final = tuple(Role)


def _sorted_types(types: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(sorted(set(types)))


@frozen
class Account:
    """Somebody who uses the cluster, as proved by a certificate or a token.

    Attributes:
        name: for people and the audit log.
        role: what the account may do.
        types: the workflow types to which it is restricted; empty: all types.
    """

    name: str
    role: Role
    types: tuple[str, ...] = field(default=(), converter=_sorted_types)

    def __attrs_post_init__(self) -> None:
        if self.types and self.role.includes(Role.ADMIN):
            raise InvalidInput(
                f"{self.name}: an {self.role.value} changes the whole cluster, so the role cannot"
                " be restricted to workflow types: use operator or reader"
            )

    def may(self, needs: Role, workflow_type: str | None = None) -> bool:
        """Whether the account has the role ``needs``, and may use ``workflow_type`` if given."""
        return self.role.includes(needs) and (
            workflow_type is None or not self.types or workflow_type in self.types
        )

    def check(self, needs: Role, what: str, workflow_type: str | None = None) -> None:
        """Refuse what the account may not do. ``what`` names it in the message.

        Raises:
            Forbidden: it names the missing right.
        """
        if not self.may(needs):
            raise Forbidden(
                f"{what} needs the role {needs.value}, and {self.name} has the role"
                f" {self.role.value}"
            )
        if not self.may(needs, workflow_type):
            raise Forbidden(
                f"{what} needs access to the workflow type {workflow_type}, but {self.name} has"
                f" access only to {', '.join(self.types)}"
            )


EVERYTHING: Final = Account("anonymous", Role.NODE)
"""Everybody, in a cluster without certificates and tokens."""
