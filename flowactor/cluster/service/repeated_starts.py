"""Recognizes a repeated start whose input is the same as before, but is encoded differently.

By default, starting a workflow id again with the same input returns the existing run. The state
machine cannot decode the application's classes, so it compares only digests, and refuses the start
if they differ. A node that has the classes then decodes both inputs and compares the values
(``run_with_same_input``). This also helps if only one of the two starts was encrypted.
"""

from attrs import evolve

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.cluster.user_code import UserCode
from flowactor.codec.payloads.api import quick_first_form
from flowactor.machine.replies import Started
from flowactor.machine.requests.start import StartRun
from flowactor.machine.rows.history import first_input
from flowactor.machine.start_policy import IfTaken, StartPolicy
from flowactor.machine.values.input_digests import digest_in_advance, input_digest, needs_digest
from flowactor.workflow import Signature
from flowactor.workflow.starting.same_input import is_same_input


async def with_digest(group: ExecutionGroup, code: UserCode, start: StartRun) -> StartRun:
    """Return the start with the digest of its input, if the input is large and the node does not
    encrypt. The digest is computed in the thread for workflow code, so that it does not block the
    engine. A digest that a client has sent is never kept.
    """
    level = group.machine.level
    if needs_digest(start.arguments, level) and group.sealer.keys is None:
        return evolve(start, digest=await code.call(_digest_of, start.arguments, level))
    return evolve(start, digest=b"") if start.digest else start


def _digest_of(arguments: bytes, level: int) -> bytes:
    return digest_in_advance(quick_first_form(arguments), level)


async def run_with_same_input(
    group: ExecutionGroup, code: UserCode, signature: Signature, start: StartRun
) -> Started | None:
    """Return the reply to a start that only repeats the start of an existing run, or None.

    Raises:
        UnsealError: the first input cannot be decrypted, so the two cannot be compared.
    """
    machine = group.machine
    run = machine.find(start.workflow_id, "")
    if (
        run is None
        or run.workflow_type != start.workflow_type
        or (start.policy or StartPolicy()).choice(run.status) is not IfTaken.BY_INPUT
    ):
        return None
    group.hand_over_rows()  # so that ``group.state`` has the latest changes
    stored = first_input(group.state, run.run_id)
    level = machine.level
    if stored is None:
        return None

    def repeats(stored: bytes) -> bool:
        recorded = group.sealer.open(stored)  # decrypted and decompressed
        digest = input_digest(recorded, level)
        # The run's digest may have been computed from the plain input or from its stored form.
        if run.input_digest not in (digest, input_digest(stored, level)):
            return False  # it continued as new under an older level, which dropped its first input
        is_equal = digest == input_digest(start.arguments, level)
        return is_equal or is_same_input(signature, recorded, start.arguments)

    is_same = await code.call(repeats, stored)
    return Started(run.workflow_id, run.run_id, run.version, created=False) if is_same else None
