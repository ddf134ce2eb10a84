"""Gives an update the fingerprint by which a repetition is told from another use of its id.

Equal updates can have different bytes, because a default factory has filled in the current time or
a class has changed. Only a node with the code can see that (``machine.values.fingerprints``).
"""

from functools import partial

from attrs import evolve

from flowactor.cluster.service.context import RequestContext
from flowactor.codec.payloads.context_envelope import split_json
from flowactor.limits import LEVEL
from flowactor.machine.requests.update import UpdateRun, is_compared
from flowactor.machine.values.fingerprints import fingerprint_of, values_part
from flowactor.workflow.engine.signatures import Signature
from flowactor.workflow.starting.same_input import values_fingerprint


async def with_fingerprint(
    context: RequestContext, update: UpdateRun, signature: Signature, sent: str | bytes
) -> UpdateRun:
    """Return a validated update with its fingerprint in the stored form. ``sent`` is the JSON or
    the payload that the client has sent.
    """
    if not is_compared(update.id, LEVEL) and not update.fingerprint:
        return update
    await context.leases.announced()  # a group that has just started may be below its level
    if not is_compared(update.id, context.group.machine.level):
        return evolve(update, fingerprint=context.stored_fingerprint(update.fingerprint))
    compute = partial(_fingerprints, update, signature, sent)
    of_json, of_values = await context.validate(signature, compute, update.arguments)
    stored = context.stored_fingerprint(of_json) + values_part(of_values, context.group.sealer.ring)
    return evolve(update, fingerprint=stored)


def _fingerprints(
    update: UpdateRun, signature: Signature, sent: str | bytes
) -> tuple[bytes, bytes]:
    """The fingerprints of the JSON, if the update had any, and of the values."""
    of_json = update.fingerprint
    if isinstance(sent, str):
        of_json = fingerprint_of(split_json(sent)[0], signature.names)
    return of_json, values_fingerprint(signature, update.arguments)
