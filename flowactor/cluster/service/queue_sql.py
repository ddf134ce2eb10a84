"""Finds and counts what waits in queues, with SQL on the state file.

No column holds a run's queue or key. They are fields of a ``QueuePlace``, which is stored inside an
encoded record. So these queries search for bytes. A record is encoded as a header followed by its
fields in order, so every place in the queue "mail" begins with the same header and then the encoded
string "mail". SQLite's ``instr`` can find that without decoding anything.

A ``Hold``, in the table ``holds``, says why a run may not execute: it is paused, delayed or waiting
in a queue. The queue's own list of waiting work is the state of a keyed actor, in ``actor_state``.

**Before you change a record:** these queries depend on the order of the fields in ``QueuePlace``
and ``QueuedRun``, and on which fields come last in ``Hold`` and ``QueuedStep``.

**Why.** Searching takes about a microsecond for each queued run, needs no index that every start
would pay for, and leaves the GIL to the engine.
"""

import json
from typing import Final, Literal

from flowactor.codec.records import encode, encode_plain
from flowactor.identity import RunId
from flowactor.limits import QUEUE_KEYS_MAX
from flowactor.machine.actors.map_keys import pack_key, unpack_key
from flowactor.machine.actors.rows import ENTRY, PAST_ALL
from flowactor.machine.start_policy import QueuePlace
from flowactor.machine.state import Hold, StepState
from flowactor.protocol.calls import Backlog, ReadBacklog
from flowactor.storage import Select

# ruff: noqa: S608  # strings from clients are written in hexadecimal

_PLACE: Final = encode(QueuePlace(""))[:-3]
"""The header of every encoded ``QueuePlace``: an empty place without its three one-byte fields. No
string can contain these bytes.
"""
_LINES: Final = ENTRY + b"lines\x00t"
"""The beginning of a queue's row for a waiting run. Its key, priority and arrival follow."""
_AFTER_KEY_BYTES: Final = len(pack_key((0, 0))) - 1
"""The length of what follows the key in such a row's name."""
_FALSE: Final = b"\xf4"
_TRUE: Final = b"\xf5"
"""The encoded booleans."""
_BACKLOG: Final = f"""
    SELECT json_group_array(json_array(key, count)) FROM (
        SELECT hex(substr(name, {len(_LINES) + 1}, length(name) - {len(_LINES) + _AFTER_KEY_BYTES}))
            AS key, count(*) AS count
        FROM actor_state WHERE run_id = :shard AND name >= :first AND name < :end GROUP BY key
        ORDER BY key IN (SELECT value FROM json_each(:keys)) DESC, count DESC, key LIMIT :limit
    )
"""


def count_backlog(shard: RunId, asked: ReadBacklog, select: Select) -> Backlog:
    """Count the waiting entries for each key, from the rows of the queue's actor. The keys that
    were asked for come first, and then those with the most entries. ``shard`` is that actor's
    run id.
    """
    # Without its two terminating bytes, a packed string is a prefix of all longer ones.
    first = _LINES + pack_key(asked.prefix)[:-2]
    keys = json.dumps([pack_key(key).hex().upper() for key in asked.keys])
    limit = max(0, min(asked.limit + len(asked.keys), QUEUE_KEYS_MAX))
    values = {"shard": shard, "first": first, "end": first + PAST_ALL, "keys": keys, "limit": limit}
    ((found,),) = select(_BACKLOG, values)
    return Backlog(tuple((unpack_key(bytes.fromhex(key)), n) for key, n in json.loads(found)))


def in_queue(queue: str, key: str | None, status: Literal["waiting", "running"]) -> tuple[str, str]:
    """Return two ``FROM ... WHERE`` clauses: one for the runs and one for the steps that a queue
    counts with this status. A ``key`` of None matches all keys.
    """
    head = _blob(_PLACE)
    name = encode_plain(queue)
    place = _blob(_PLACE + name + (b"" if key is None else encode_plain(key)))
    holds = "EXISTS (SELECT 1 FROM holds WHERE holds.run_id = flagged.run_id AND"
    if status == "waiting":
        # A run is waiting if nothing but this queue holds it (``Hold.is_in_line``).
        in_line = (_blob(encode(Hold(has_new_owner=each, queue=queue))) for each in (False, True))
        run = f"{holds} record IN ({', '.join(in_line)}))"
        state = StepState.QUEUED
    else:
        # A run is running unless its hold names this queue, with or without ``is_aside``.
        is_aside = _ends_with(name + _TRUE)
        run = f"NOT {holds} ({_ends_with(name)} OR {is_aside}))"
        state = StepState.RUNNING
    # A step's arguments may contain other places. Its own is the last one, so the query cuts off
    # the command up to each header in turn, and tests the part that has no further header.
    is_own = f"""(WITH RECURSIVE parts(rest) AS (
        SELECT command UNION ALL
        SELECT substr(rest, 1 + instr(substr(rest, 2), {head})) FROM parts
        WHERE instr(substr(rest, 2), {head})
    ) SELECT instr(rest, {place}) = 1 FROM parts WHERE NOT instr(substr(rest, 2), {head}))"""
    # A ``QueuedStep`` ends with its status and one boolean.
    counted = " OR ".join(_ends_with(encode_plain(status) + flag) for flag in (_FALSE, _TRUE))
    return (
        f"""FROM queued_runs AS flagged WHERE instr(flagged.record, {place})
            = instr(flagged.record, {head}) AND {run}""",
        f"""FROM steps AS flagged WHERE state = '{state.value}' AND instr(command, {place})
            AND +flagged.run_id IN (SELECT run_id FROM queued_steps WHERE {counted})
            AND {is_own}""",
    )


def _ends_with(data: bytes) -> str:
    return f"substr(record, {-len(data)}) = {_blob(data)}"


def _blob(data: bytes) -> str:
    return f"x'{data.hex()}'"
