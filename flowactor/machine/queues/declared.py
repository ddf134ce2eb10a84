"""The records in which an app declares its queues and schedules."""

from typing import Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.bytes_kinds import Payload
from flowactor.codec.record_layouts import record, since
from flowactor.identity import NodeId, shard_id
from flowactor.levels import APP_ROLLBACKS, FOLLOWED_DEPLOYS, REVISED_SCHEDULES

LAST_RELEASE: Final = 2**62
"""A simulation pauses its schedules with this release in order to end. It is never rolled back."""

Shard = tuple[str, bytes]
"""The id of an actor, and the arguments of the signal that gives it its settings."""


@record(762)
@frozen
class Declaration:
    """A queue or schedule. Each shard of ``actor`` gets a signal with the ``arguments``.

    Attributes:
        withdrawn: a deploy has removed it.
        revision: a hash of the arguments, which is keyed if they are encrypted. Below level 13,
            only periodic Django tasks have one.
        app: the name of the app that it belongs to. Empty until a node of level 13 has declared it.
    """

    actor: str
    release: int
    arguments: Payload
    shards: int = 1
    withdrawn: bool = since(APP_ROLLBACKS, default=False)
    revision: str = since(REVISED_SCHEDULES, default="")
    app: str = since(FOLLOWED_DEPLOYS, default="")


@record(1132)
@frozen
class DeclareApp:
    """A process reports the release and all declarations of its app. Since level 6.

    Attributes:
        name: the app's name. Empty in a report that was made below level 13.
        is_blank: the app has nothing to run. It can add its default queue, and has no other say.
    """

    node: NodeId
    incarnation: str
    release: int
    declarations: tuple[Declaration, ...]
    name: str = since(FOLLOWED_DEPLOYS, default="")
    is_blank: bool = since(FOLLOWED_DEPLOYS, default=False)

    @property
    def is_empty(self) -> bool:
        """Whether this is the same as no report."""
        return not (self.release or self.declarations or self.name)


def shards_of(declaration: Declaration) -> list[Shard]:
    """Each shard of a declaration, with the arguments to send to it."""
    actor, arguments = declaration.actor, declaration.arguments
    return [(shard_id(actor, shard), arguments) for shard in range(declaration.shards)]
