"""Distinguishes the refusals of a node that have the same class of error.

A refusal reaches the client as the name of a class and a message, and released nodes send nothing
more. The state machine also stores its refusals, so old and new nodes must word them alike. That
leaves only the message to go by. Do not add cases here: give a new kind of refusal its own class,
or a field.
"""

from flowactor.errors import AlreadyExists, FlowactorError, InvalidInput, NotFound
from flowactor.machine.actors.refusals import NEVER_ENDS
from flowactor.machine.values.fingerprints import KEY_REUSED


def is_unknown_query(error: NotFound) -> bool:
    """The workflow lacks the query. Otherwise the run is missing, or has not started yet."""
    return "has no query" in str(error)


def is_endless_actor(error: InvalidInput, workflow_id: str) -> bool:
    """The request needs a run that ends, but this id belongs to a keyed actor."""
    return str(error) == NEVER_ENDS.format(workflow_id)


def is_reused_key(error: FlowactorError) -> bool:
    """The idempotency key has already been used for a different request."""
    return isinstance(error, AlreadyExists) and str(error) == KEY_REUSED.message
