"""The messages with which a keyed actor refuses a request that is meant for a workflow."""

from typing import Final

NOT_STARTED: Final = (
    "{0} is an actor type, and is not started: send an update to get_actor({0}, key), or to the id"
    " {0}/KEY"
)
NEVER_ENDS: Final = (
    "{!r} is a keyed actor, which never ends: query it, skip its message, or delete its state"
)
