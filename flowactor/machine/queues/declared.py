"""The record in which an app declares a queue or a schedule."""

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.bytes_kinds import Payload
from flowactor.codec.record_layouts import record, since
from flowactor.levels import APP_ROLLBACKS, REVISED_SCHEDULES


@record(762)
@frozen
class Declaration:
    """A queue or schedule. Each shard of ``actor`` gets the signal ``declare(*arguments)``.

    The group marks it as ``withdrawn`` once a later release, which lacks it, runs on all nodes.

    A schedule that follows deploys has a ``revision``, which is a hash of its settings. It needs no
    later release to be replaced or withdrawn, and it is deleted when it is withdrawn.
    """

    actor: str
    release: int
    arguments: Payload
    shards: int = 1
    withdrawn: bool = since(APP_ROLLBACKS, default=False)
    revision: str = since(REVISED_SCHEDULES, default="")
