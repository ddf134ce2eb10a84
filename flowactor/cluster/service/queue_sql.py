"""Finds and counts what waits in queues, with SQL on the state file.

No column holds the queue or the key, so the queries compare the bytes of encoded records. That
takes about a microsecond for each queued run, needs no index that every start would pay for, and
leaves the GIL to the engine.
"""

import json
from typing import Final, Literal

from flowactor.codec.records import encode, encode_plain
from flowactor.identity import RunId
from flowactor.limits import QUEUE_KEYS_MAX
from flowactor.machine.actors.rows import ENTRY, PAST_ALL
from flowactor.machine.start_policy import QueuePlace
from flowactor.machine.state import Hold, StepState
from flowactor.protocol.calls import Backlog, ReadBacklog
from flowactor.storage import Select
from flowactor.workflow.keyed.map_keys import pack_key, unpack_key

# ruff: noqa: S608  # strings from clients are written in hexadecimal

_PLACE: Final = encode(QueuePlace(""))[:-3]
"""The beginning of every encoded ``QueuePlace``. No string can contain these bytes."""
_LINES: Final = ENTRY + b"lines\x00t"
"""The beginning of a queue's row for a waiting run. Its key, priority and arrival follow."""
_AFTER_KEY_BYTES: Final = len(pack_key((0, 0))) - 1
_BACKLOG: Final = f"""
    SELECT json_group_array(json_array(key, count)) FROM (
        SELECT hex(substr(name, {len(_LINES) + 1}, length(name) - {len(_LINES) + _AFTER_KEY_BYTES}))
            AS key, count(*) AS count
        FROM actor_state WHERE run_id = :shard AND name >= :first AND name < :end GROUP BY key
        ORDER BY key IN (SELECT value FROM json_each(:keys)) DESC, count DESC, key LIMIT :limit
    )
"""


def count_backlog(shard: RunId, asked: ReadBacklog, select: Select) -> Backlog:
    """Answer from the rows of the queue's actor."""
    first = _LINES + pack_key(asked.prefix)[:-2]
    keys = json.dumps([pack_key(key).hex().upper() for key in asked.keys])
    limit = max(0, min(asked.limit + len(asked.keys), QUEUE_KEYS_MAX))
    values = {"shard": shard, "first": first, "end": first + PAST_ALL, "keys": keys, "limit": limit}
    ((found,),) = select(_BACKLOG, values)
    return Backlog(tuple((unpack_key(bytes.fromhex(key)), n) for key, n in json.loads(found)))


def in_queue(queue: str, key: str | None, status: Literal["waiting", "running"]) -> tuple[str, str]:
    """The rows of the runs, and of the steps, that a queue counts with this status."""
    head, name = _blob(_PLACE), encode_plain(queue)
    place = _blob(_PLACE + name + (b"" if key is None else encode_plain(key)))
    holds = "EXISTS (SELECT 1 FROM holds WHERE holds.run_id = flagged.run_id AND"
    if status == "waiting":
        in_line = (_blob(encode(Hold(has_new_owner=each, queue=queue))) for each in (False, True))
        run, state = f"{holds} record IN ({', '.join(in_line)}))", StepState.QUEUED
    else:
        is_aside = _ends_with(name + b"\xf5")
        run, state = f"NOT {holds} ({_ends_with(name)} OR {is_aside}))", StepState.RUNNING
    # A step's arguments may contain other places. Its own is the last one.
    is_own = f"""(WITH RECURSIVE parts(rest) AS (
        SELECT command UNION ALL
        SELECT substr(rest, 1 + instr(substr(rest, 2), {head})) FROM parts
        WHERE instr(substr(rest, 2), {head})
    ) SELECT instr(rest, {place}) = 1 FROM parts WHERE NOT instr(substr(rest, 2), {head}))"""
    counted = " OR ".join(_ends_with(encode_plain(status) + flag) for flag in (b"\xf4", b"\xf5"))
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
