"""The record in which an app declares a queue or a schedule."""

from attrs import frozen

from flowactor.codec.record_layouts import record


@record(762)
@frozen
class Declaration:
    """A queue or schedule. Each shard of ``actor`` gets the signal ``declare(*arguments)``."""

    actor: str
    release: int
    arguments: bytes
    shards: int = 1
