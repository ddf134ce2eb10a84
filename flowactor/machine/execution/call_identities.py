"""Identifies calls, so that each keeps its idempotency key after a restore. Since level 7.

Suppose that an actor charges Ann for its message 7 and Bob for its message 8. The cluster is then
restored from an earlier backup, and this time Bob's message arrives first. If keys were made from
message numbers, Bob's charge would now have Ann's key.

A ``StepKey`` is unique in its run, but it contains numbers that depend on timing: the number of an
actor's message, the order in which handlers began, and the position of a continue-as-new. A
restored cluster gives these numbers to other calls. An *identity* is made without them::

    of a run      its run id; for a child, the identity of its start, its workflow id and its input
    of an actor   the origin of the cluster and its workflow id
    of a message  its id, with a count if the id is reused; or the identity of the call that sent it
    of a call     the identity of its run, the message that it serves, and its position in that task

Most calls are made by the main task of a run that a client has started. Their run id and key
identify them already, so their commands record no identity.

**Why.** A restored cluster repeats work that the outside world has already seen, but in another
order. Message numbers, the order of handlers and the position of a continue-as-new then belong to
other calls. A key made from them would charge one payment twice, and silently skip another.

**Rejected alternatives.** New keys after a restore would repeat every payment since the backup.
Putting the message's id into the task path would make step names unreadable. Keys made from the
workflow id would be shared by a later run with that id, so a starter that wants the same run passes
a unique key instead (``extending.repeatable``).

**Costs.** Each step hashes its arguments, and calls in children, handlers and actors record 16 more
bytes. A call whose arguments contain the time gets a new key. The uses of an id that a caller chose
are counted in a row for 36 days, so that a reused id names another message. The time of arrival
cannot replace that row, because a restore changes it. After 36 days, the count starts again. A main
task serves no message, so only its arguments tell its calls apart.
"""

from hashlib import blake2b

from flowactor.codec.changes.envelope import without_description
from flowactor.codec.records import encode_plain
from flowactor.identity import RunId, StepKey
from flowactor.levels import STABLE_KEYS
from flowactor.machine.commands import ScheduleStep
from flowactor.machine.state import RunState


def digest_of(*parts: object, payload: bytes = b"") -> bytes:
    """Return 16 bytes that identify these plain values, and a user's encoded value."""
    digest = blake2b(encode_plain(parts), digest_size=16)
    if payload:
        digest.update(without_description(payload))
    return digest.digest()


def identity_of_call(run_id: str, key: StepKey, recorded: bytes) -> bytes:
    """Return the identity ``recorded`` in a call's command. If that is empty, derive the identity
    from the run id and the key.
    """
    return recorded or digest_of(run_id, key)


def new_cause(run: RunState, now_ns: int) -> bytes:
    """Return a cause that no other message to this run has, even in a restored cluster.

    A *cause* is the identity of a message, stored in its event if no id identifies the message.
    """
    return encode_plain((now_ns, run.position, run.inbox_last))


def reuse_cause(message_id: str, uses: int) -> bytes:
    """Return the cause of a message that reuses an expired id. An id's first use needs none."""
    return digest_of(message_id, uses) if uses > 1 else b""


def key_prefix(run_id: str, step: StepKey, recorded: bytes, arguments: bytes) -> str:
    """Return the part of a step's idempotency key that tells it apart from all other calls.
    ``recorded`` and ``arguments`` come from the step's recorded command, in plain form.
    """
    return digest_of(recorded or (run_id, step), payload=arguments).hex()


def key_prefix_of(run_id: RunId, run_level: int, call: ScheduleStep) -> RunId:
    """Like ``key_prefix``, for a command of any level. Below level 7, it is the run's id."""
    if run_level < STABLE_KEYS:
        return run_id
    return RunId(key_prefix(run_id, call.step, call.identity, call.keyed_by or call.arguments))


def key_of_step(run_id: str, step: StepKey, prefix: str) -> str:
    """Return a key that is the same for every attempt of this step on any node, and unique among
    all steps of all runs.

    A name may contain any character, so all parts are always present: a run id is hexadecimal and
    ends at the first colon, a scope has no slash, and the occurrence starts after the last ``#``.
    Since level 7, ``prefix`` replaces the run id and the scope, which a restore can change.

    The format must never change, because external services compare keys across upgrades.
    """
    scope, name, occurrence = step
    if prefix:
        return f"{prefix}:/{name}#{occurrence}"
    return f"{run_id}:{'.'.join(map(str, scope))}/{name}#{occurrence}"
