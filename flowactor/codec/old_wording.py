"""Preserves the earlier wording of messages that nodes and replays compare.

A ``Rejected`` reply is part of the replicated state, and workflow code can record the message of an
error that it has caught. So a phrase in such a message may change only with a new level.

The reason from ``level.awaits_level`` never changes: it is written for nodes below a level to
parse.
"""

from typing import Final

from flowactor.codec.payloads.context import level_in_effect
from flowactor.levels import PLAIN_WORDING
from flowactor.limits import LEVEL

OLD_PHRASES: Final = {
    ", but at most": ",",
    ", but the cases are": ", the cases are",
    ", but the call has": ", given were",
    ", but the parameters are": ", the parameters are",
    ", or it has finished": ", or no more",
    "a timeout": "a time-out",
    "already has a run": "has its run already",
    "already has its arguments": "has its arguments already",
    "already holds the lock": "has the lock already",
    "are not fields": "are no fields",
    "at least one node must vote": "somebody has to vote",
    "but it must be a finite, non-negative number": "it must be a finite number from 0 up",
    "but it must be a non-negative integer": "it must be a whole number from 0 up",
    "but it must be a positive integer": "it must be a whole number from 1 up",
    "but it must be a string": "it must be a text",
    "but it must be": "it must be",
    "but this node supports only": "this node knows",
    "in a string": "in a text",
    "is already being moved": "is on its way already",
    "is not a function": "is no function",
    "is not a majority": "is no majority",
    "is not a queue": "is no queue",
    "is not a valid attribute name": "is no name for an attribute",
    "is not a valid name": "is no name",
    "is not a valid time of day": "is no time of day",
    "is not a valid workflow call": "is no call of a workflow of an app",
    "is not a valid": "is no",
    "is not a workflow": "is no workflow",
    "is not an actor type": "is no actor type",
    "may only read it": "may only look at it",
    "must be a non-empty string": "is a text",
    "must be a string": "must be a text",
    "must be read-only": "may only look",
    "needs at least one awaitable": "needs something to run",
    "not done within its timeout": "not done within its time-out",
    "the declared queues are": "declared are",
    "the registered types are": "registered are",
    "the registered versions are": "versions there are",
    "to read the result, or None for no limit": "to read the result in, or None for ever",
}
"""The phrase that is used below ``PLAIN_WORDING``, by its current form."""


def worded(phrase: str, level: int | None = None) -> str:
    """Return ``phrase`` as it is worded at ``level``.

    A rule of a state machine must pass the level of its group. The default is the level of the run
    whose code is executing, or the newest level outside workflow code.
    """
    old = OLD_PHRASES[phrase]
    return phrase if (level_in_effect(LEVEL) if level is None else level) >= PLAIN_WORDING else old
