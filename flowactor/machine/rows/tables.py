"""The tables that all subjects share: the runs, their ids, and the group's own metadata.

What users list and search by is stored in columns, so that it can be queried with SQL. Values that
only the machine reads are blobs. Step and timer keys are stored in their canonical encoding.

``declare_table`` takes the name, the key columns and the value columns. ``rare`` declares partial
indexes, and ``tallies`` keeps row counts for each combination of values. Rows are plain tuples, so
``RUN_COLUMNS``, ``run_values`` and the functions that index ``values`` must agree on the order.
"""

from typing import Any, Final

from flowactor.codec import records
from flowactor.identity import ACTOR_VERSION, NodeId, RunId, StepKey, TimerKey
from flowactor.machine.failures import Failure
from flowactor.machine.replies import RunStatus
from flowactor.machine.rows.schema import RUN_ID, SLOT, declare_table
from flowactor.machine.state import (
    Parking,
    RunState,
    RunSummary,
)
from flowactor.ports import DerivedTable

META_KEY: Final = ("machine",)

INTEGER_MAX: Final = 2**63 - 1
"""The largest value of an integer column. Later times (after the year 2262) are clamped to it."""

LISTED: Final = """(
    SELECT state FROM slots WHERE first <= runs.slot ORDER BY first DESC LIMIT 1
) IN ('served', 'leaving')"""
"""An SQL condition for rows of ``runs`` that may be shown: their slot is neither being imported nor
being deleted.
"""


def string_at(column: str, start: int) -> str:
    """An SQL expression for the CBOR string that begins at a byte of a column, counting from 1.

    The string's first byte is its length, or says how many bytes the length has.
    """

    def byte(offset: int) -> str:
        # SQLite cannot convert a byte to a number, so find its position among all 256 bytes.
        return f"(instr(x'{bytes(range(256)).hex()}', substr({column}, {start + offset}, 1)) - 1)"

    return f"""CAST(CASE substr({column}, {start}, 1)
    WHEN x'78' THEN substr({column}, {start + 2}, {byte(1)})
    WHEN x'79' THEN substr({column}, {start + 3}, 256 * {byte(1)} + {byte(2)})
    WHEN x'7a' THEN substr({column}, {start + 5}, 65535)
    ELSE substr({column}, {start + 1}, {byte(0)} - 0x60)
END AS TEXT)"""


_ERRORS: Final = DerivedTable(
    "errors",
    (
        RUN_ID,
        ("type", "TEXT"),
        ("error", "TEXT"),
        ("started_ns", "INTEGER"),
        ("closed_ns", "INTEGER"),
    ),
    f"SELECT run_id, type, {string_at('failure', 3)}, started_ns, closed_ns FROM runs",  # noqa: S608
    when="status = 'failed'",
    indexes=(("type", "error", "started_ns"), ("type", "error", "closed_ns")),
)
"""The ``error_type`` of each failed run, which is never encrypted.

An encoded ``Failure`` is a CBOR array. One byte for its length and one for the record's tag are
followed by this string. An index on the expression would not do: SQLite would still read each row.
"""
ERRORS_BY_START, ERRORS_BY_END = (
    f"errors INDEXED BY errors_by_{'_'.join(each)}" for each in _ERRORS.indexes
)

RUN_COLUMNS: Final = (
    ("workflow_id", "TEXT"),
    ("type", "TEXT"),
    ("version", "INTEGER"),
    ("status", "TEXT"),
    ("owner", "INTEGER"),
    ("epoch", "INTEGER"),
    ("position", "INTEGER"),
    ("started_ns", "INTEGER"),
    ("closed_ns", "INTEGER"),
    ("reason", "TEXT"),
    ("input_digest", "BLOB"),
    ("result", "BLOB"),
    ("failure", "BLOB"),
    ("now_ns", "INTEGER"),
    ("deadline_ns", "INTEGER"),
    ("parking", "TEXT"),
    ("cancel_requested", "INTEGER"),
    ("inbox_last", "INTEGER"),
    ("history_length", "INTEGER"),
    ("floor_ns", "INTEGER"),
    ("slot", "INTEGER"),
)

META: Final = declare_table(
    "meta",
    (("name", "TEXT"),),
    # ``schema`` is the group's level: the first release refuses any level but 1.
    (("schema", "INTEGER"), ("clock_ns", "INTEGER"), ("chain", "BLOB")),
    order=1,
)
LEVEL_ROW: Final = declare_table("level", (("name", "TEXT"),), (("version", "TEXT"),), order=2)
WORKFLOWS: Final = declare_table("workflows", (SLOT, ("workflow_id", "TEXT")), (RUN_ID,), order=10)
"""The current run of each workflow id."""
OPEN_RUNS: Final = declare_table("open_runs", (SLOT, RUN_ID), (("workflow_id", "TEXT"),), order=12)
"""Lets a restart find the loaded runs without reading all runs (rule
*started_runs_found_by_scanning_state*).
"""
_ENDED_EARLY: Final = "closed_ns != 0 AND closed_ns < started_ns"
RUNS: Final = declare_table(
    "runs",
    (RUN_ID,),
    RUN_COLUMNS,
    indexes=(
        ("type", "status", "started_ns", "run_id", "closed_ns", "version", "workflow_id"),
        ("type", "status", "closed_ns", "started_ns"),
        ("type", "status", "workflow_id", "started_ns", "closed_ns", "version"),
    ),
    rare=(("early_end", _ENDED_EARLY),),
    derived=(_ERRORS,),
    tallies=(("type", "status", "version"), ("slot", "type", "status")),
    order=13,
)
BY_START, BY_END, BY_ID = (f"runs INDEXED BY runs_by_{'_'.join(each)}" for each in RUNS.indexes)
"""The indexes of ``runs``, for a ``FROM`` clause. Their later columns save reading the rows."""
ENDED_EARLY: Final = f"runs INDEXED BY runs_with_early_end WHERE {_ENDED_EARLY}"
"""The few runs that ended before their recorded start, for a ``FROM`` clause. That happens to an
idle actor that has moved to a group with a slower clock.
"""


def pack_key(key: StepKey | TimerKey) -> bytes:
    return records.encode_plain(key)


def unpack_key(data: bytes) -> StepKey:
    key: StepKey = records.decode_plain(data)
    return key


def run_values(run: RunState) -> tuple[Any, ...]:
    """The value columns of ``runs``."""
    return (
        run.workflow_id,
        run.workflow_type,
        run.version,
        run.status.value,
        run.owner,
        run.epoch,
        run.position,
        run.started_ns,
        run.closed_ns,
        run.reason,
        run.input_digest,
        run.result,
        pack_failure(run.failure),
        run.now_ns,
        run.deadline_ns,
        run.parking.value,
        int(run.cancel_requested),
        run.inbox_last,
        run.history_length,
        run.floor_ns,
        run.slot,
    )


def run_from_values(run_id: RunId, values: tuple[Any, ...]) -> RunState:
    """Create the run without the contents of other tables."""
    workflow_id, workflow_type, version, status, owner, epoch, position = values[:7]
    started_ns, closed_ns, reason, input_digest, result, failure = values[7:13]
    now_ns, deadline_ns, parking, cancel_requested, inbox_last = values[13:18]
    history_length, floor_ns, _ = values[18:]
    return RunState(
        workflow_id=workflow_id,
        run_id=run_id,
        workflow_type=workflow_type,
        version=version,
        input_digest=input_digest,
        started_ns=started_ns,
        now_ns=now_ns,
        deadline_ns=deadline_ns,
        status=RunStatus(status),
        parking=Parking(parking),
        owner=NodeId(owner),
        epoch=epoch,
        position=position,
        cancel_requested=bool(cancel_requested),
        reason=reason,
        inbox_last=inbox_last,
        history_length=history_length,
        floor_ns=floor_ns,
        closed_ns=closed_ns,
        result=result,
        failure=unpack_failure(failure),
    )


def history_length(values: tuple[Any, ...]) -> int:
    """The number of history rows, from the value columns of ``runs``."""
    length: int = values[18]
    return length


def is_open_workflow(values: tuple[Any, ...]) -> bool:
    """True if the value columns of ``runs`` describe an open run that is not a keyed actor."""
    version, status = values[2:4]
    return version != ACTOR_VERSION and RunStatus(status).is_open


def summary_from_values(run_id: RunId, values: tuple[Any, ...]) -> RunSummary:
    return run_from_values(run_id, values).summary()


def pack_failure(failure: Failure | None) -> bytes | None:
    return None if failure is None else records.encode(failure)


def unpack_failure(data: bytes | None) -> Failure | None:
    if data is None:
        return None
    failure: Failure = records.decode(data)
    return failure
