"""Recognizes a repeated start after the class of an argument has gained a field with a default.

The state machine knows no classes, so it only compares the digests of the two inputs. When it has
refused a start, a node that has the classes decodes both inputs and compares them again. The
same happens if the first start was stored before the cluster had keys, or after it had them.
"""

from collections import Counter
from collections.abc import Iterator
from typing import Any

from attrs import evolve

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.cluster.user_code import UserCode, has_plain_types
from flowactor.codec.context_envelope import without_context
from flowactor.codec.new_fields import with_new_fields_unset
from flowactor.codec.payload_forms import first_form
from flowactor.codec.payloads import payload_to_json
from flowactor.codec.sealing import is_sealed
from flowactor.machine.input_digests import digest_in_advance, input_digest, needs_digest
from flowactor.machine.replies import Started
from flowactor.machine.requests.start import StartRun
from flowactor.machine.rows.history import first_input
from flowactor.machine.start_policy import IfTaken, StartPolicy
from flowactor.workflow import Signature


async def with_digest(group: ExecutionGroup, code: UserCode, start: StartRun) -> StartRun:
    """The start with the digest of its input, if that is large. It is computed on the workflow
    side, and replaces any digest that a client has sent.
    """
    level = group.machine.level
    if needs_digest(start.arguments, level) and group.sealer.keys is None:
        return evolve(start, digest=await code.call(digest_in_advance, start.arguments, level))
    return evolve(start, digest=b"") if start.digest else start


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
    group.hand_over_rows()
    stored, level = first_input(group.state, run.run_id), machine.level
    if stored is None or (
        has_plain_types(signature) and group.sealer.keys is None and not is_sealed(stored)
    ):
        return None  # the state machine has compared all that there is to compare

    def repeats(stored: bytes) -> bool:
        recorded = group.sealer.open(stored)
        digest = input_digest(recorded, level)
        if run.input_digest not in (digest, input_digest(stored, level)):
            return False  # it continued as new under an older level, which dropped its first input
        if digest == input_digest(start.arguments, level):
            return True
        return not has_plain_types(signature) and is_same_input(
            signature, recorded, start.arguments
        )

    is_same = await code.call(repeats, stored)
    return Started(run.workflow_id, run.run_id, run.version, created=False) if is_same else None


def is_same_input(signature: Signature, recorded: bytes, given: bytes) -> bool:
    """True if two inputs are equal once the fields that they lack have their defaults."""
    recorded, given = without_context(recorded), without_context(given)
    try:
        completed = [
            signature.encode(*signature.decode(with_new_fields_unset(data, other)))
            for data, other in ((recorded, given), (given, recorded))
        ]
    except Exception:  # noqa: BLE001  # users' classes may raise anything; the refusal stands
        return False
    # Decoding drops fields that the class lacks on this node, and the inputs may differ there.
    return first_form(completed[0]) == first_form(completed[1]) and all(
        Counter(_atoms(payload_to_json(data))) <= Counter(_atoms(payload_to_json(whole)))
        for data, whole in zip((recorded, given), completed, strict=True)
    )


def _atoms(shown: Any) -> Iterator[object]:
    """Yield the field names and scalars in a JSON value, without class names."""
    if isinstance(shown, dict):
        for name, item in shown.items():
            if name != "$type":
                yield name
                yield from _atoms(item)
    elif isinstance(shown, list):
        for item in shown:
            yield from _atoms(item)
    else:
        yield shown if shown == shown else "NaN"  # noqa: PLR0124  # NaN is not equal to itself
