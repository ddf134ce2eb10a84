"""Counts tasks by their names, with SQL on the state file of a group.

All tasks have one workflow type, and the attribute ``task`` has the name. Counting a range of that
attribute's index is fast, whereas looking up something else about each run is about twenty times
slower. A backlog can be huge, so its runs are never looked up. The queries find the exceptions
instead, such as the tasks that are executing or belong to a smaller queue, and subtract them.

For example, the index shows 100,000 open runs of a task. Eight are found to be executing and two to
be parked, so 99,990 are waiting, and only ten runs were looked up.

Dormant tasks are not read at all, because the group keeps their totals. If there are any, the few
loaded tasks are looked up and added.

In SQLite, ``CROSS JOIN`` fixes the order of a join, and a ``+`` before a column keeps its index
from being used. Both make a query start from the small set of runs.

The queries read these tables. The imported constants stand for ``TABLE INDEXED BY ...``:

- ``attributes`` has a row for each run and attribute. ``BY_VALUE`` is sorted by name, value,
  workflow type, phase and start time. The column ``phase`` is ``open``, or the run's final status.
- ``runs`` is sorted by type, status and then the start (``BY_START``) or the end (``BY_END``).
  ``ERRORS_BY_END`` has the error type of each failed run.
- ``steps`` has the pending steps. A task's only step is named like its workflow type.
- ``holds`` has an encoded ``Hold`` for each run that is paused, delayed or waiting in a queue.

``LISTED`` is a condition on ``runs``. It hides the second copy of a run that is moving between
groups.
"""

import json
from collections import Counter
from collections.abc import Iterator
from typing import Any, Final

from flowactor.cluster.service.listing import has_hidden_runs, is_repaired
from flowactor.codec.records import decode, encode
from flowactor.identity import TASK_TYPE
from flowactor.machine.dormancy.index import OfTask, OfVersion
from flowactor.machine.retention.index import BY_VALUE
from flowactor.machine.rows.tables import BY_END, BY_START, ERRORS_BY_END, LISTED
from flowactor.machine.state import Hold, StepState
from flowactor.protocol.statistics import (
    REPAIRS_CHECKED_MAX,
    ErrorCount,
    OpenTasks,
    TaskStatistics,
)
from flowactor.storage import Select

# ruff: noqa: S608  # strings from clients are passed as parameters

_DURATIONS_MAX: Final = 50
"""Each duration is read from a history, so a task gets only this many from each group."""

_OF_TASKS: Final = f"type = '{TASK_TYPE}'"
_IN_PHASE: Final = (
    f"FROM {BY_VALUE} WHERE name = :name AND value = :value AND {_OF_TASKS} AND phase = :phase"
)
# A ``Hold`` is the CBOR array [tag, paused, note, until_ns, has_new_owner, queue]. The slice drops
# the array's length and the last two fields, which take one byte each here.
_NO_DELAY: Final = encode(Hold())[1:-2]
"""The tag and the first fields of every encoded ``Hold`` without a pause and without a delay."""
# Paused tasks count as delayed on purpose. ``substr`` counts from 1, so this skips the length too.
_IS_DELAYED: Final = f"substr(record, 2, {len(_NO_DELAY)}) != x'{_NO_DELAY.hex()}'"
_PARKED: Final = f"SELECT run_id FROM {BY_START} WHERE {_OF_TASKS} AND status = 'parked'"
_STEPS: Final = f"SELECT run_id FROM steps WHERE name = '{TASK_TYPE}' AND run_id NOT IN ({_PARKED})"
_HOLD: Final = "SELECT 1 FROM holds WHERE holds.run_id = steps.run_id"
_NOT_WAITING: Final = {
    "executing": f"{_STEPS} AND state = '{StepState.RUNNING.value}' AND NOT EXISTS ({_HOLD})",
    "retrying": f"""{_STEPS} AND state = '{StepState.BACKING_OFF.value}'
        AND NOT EXISTS ({_HOLD} AND {_IS_DELAYED})""",
    "delayed": f"SELECT run_id FROM holds WHERE {_IS_DELAYED} AND run_id NOT IN ({_PARKED})",
    "parked": _PARKED,
}
"""The runs in each state of ``OpenTasks`` except ``waiting``. No run is in two of them."""
_LOADED: Final = "SELECT run_id FROM open_runs"
_DORMANT: Final = f"SELECT label, sum(total) FROM dormant_totals AS runs WHERE {LISTED} GROUP BY 1"


def count_open_tasks(select: Select) -> tuple[OpenTasks, ...]:
    """Count the open runs of each task by their queue and their state."""
    reader = _Reader(select)
    counts = _dormant_tasks(select)
    only_loaded = f" AND run_id IN ({_LOADED})" if counts else ""
    waiting = Counter(reader.by_task_and_queue(_LOADED)) if counts else reader.open_by_queue()
    for state, runs in _NOT_WAITING.items() if waiting else ():
        for (task, queue), count in reader.by_task_and_queue(runs + only_loaded).items():
            waiting[task, queue] -= count
            counts[task, queue, state] += count
    counts.update({(task, queue, "waiting"): n for (task, queue), n in waiting.items() if n > 0})
    return tuple(OpenTasks(*key, count) for key, count in counts.items())


def _dormant_tasks(select: Select) -> Counter[tuple[str, str, str]]:
    """The totals by task, queue and state. Empty unless they include all dormant tasks."""
    totals = {decode(label): total for label, total in select(_DORMANT, {})}
    counts = Counter[tuple[str, str, str]]()
    for label, total in totals.items():
        match label:
            case OfTask(task, queue, state):
                counts[task, queue, state] = total
            case OfVersion(workflow_type, is_reindexed=False) if workflow_type == TASK_TYPE:
                return Counter()
    return counts


def count_ended_tasks(since_ns: int, select: Select) -> tuple[TaskStatistics, ...]:
    """The statistics of each task that has completed or failed since this time."""
    reader = _Reader(select, since_ns)
    completed = reader.completed()
    errors: dict[str, list[ErrorCount]] = {}
    for task, error in reader.errors():
        errors.setdefault(task, []).append(error)
    return tuple(
        TaskStatistics(task, completed[task], reader.durations(task), tuple(errors.get(task, ())))
        for task in sorted({*completed, *errors})
    )


class _Reader:
    """The queries about the period that begins at ``since_ns``.

    An argument named ``runs`` is the text of a ``SELECT`` with a column ``run_id``.
    """

    def __init__(self, select: Select, since_ns: int = 0) -> None:
        self._select: Final = select
        self._since_ns: Final = since_ns
        self._has_hidden_runs: Final = has_hidden_runs(select)

    def open_by_queue(self) -> Counter[tuple[str, str]]:
        """The number of open runs of each task in each queue."""
        remaining = self._by_attribute("task", "open")
        queues = [queue for queue, _ in self._by_attribute("queue", "open").most_common()]
        # Only the runs of the smaller queues are looked up. All others are in the largest queue.
        largest, *smaller = queues or [""]
        found = Counter[tuple[str, str]]()
        for queue in smaller:
            runs = f"SELECT run_id {_IN_PHASE}"
            counts = self._by_task(runs, name="queue", value=queue, phase="open")
            remaining -= counts
            found.update({(task, queue): count for task, count in counts.items()})
        found.update({(task, largest): count for task, count in remaining.items()})
        return found

    def by_task_and_queue(self, runs: str) -> dict[tuple[str, str], int]:
        """Count the runs that a query selects."""
        queue = "SELECT value FROM attributes WHERE run_id = found.run_id AND name = 'queue'"
        sql = f"""SELECT task.value, coalesce(({queue}), ''), count(*)
            FROM {self._with_task(runs)} GROUP BY 1, 2"""
        return {(task, name): count for task, name, count in self._rows(sql)}

    def completed(self) -> Counter[str]:
        """How many runs of each task have completed in the period. The index of attributes has only
        the start of a run, so the runs that started before the period are looked up.
        """
        earlier = f"""SELECT run_id FROM {BY_END} WHERE {_OF_TASKS} AND status = 'completed'
            AND closed_ns >= :since_ns AND started_ns < :since_ns"""
        return self._by_attribute("task", "completed") + self._by_task(earlier)

    def errors(self) -> Iterator[tuple[str, ErrorCount]]:
        """For each task, count the runs that timed out, and the failed runs of each error type."""
        in_period = f"{_OF_TASKS} AND closed_ns >= :since_ns"
        runs = f"""SELECT run_id, error, closed_ns FROM {ERRORS_BY_END} WHERE {in_period} UNION ALL
            SELECT run_id, '', closed_ns FROM {BY_END} WHERE {in_period} AND status = 'timed_out'"""
        age = "row_number() OVER (PARTITION BY task.value, error ORDER BY closed_ns DESC)"
        sql = f"""SELECT task, error, count(*), max(closed_ns),
                count(*) FILTER (WHERE age <= {REPAIRS_CHECKED_MAX} AND {is_repaired("failed")})
            FROM (SELECT found.*, task.value AS task, {age} AS age FROM {self._with_task(runs)})
                AS failed
            GROUP BY task, error"""
        for task, *counted in self._rows(sql):
            yield task, ErrorCount(TASK_TYPE, *counted)

    def durations(self, task: str) -> tuple[int, ...]:
        """How long the last attempt took in the newest runs that have completed in the period. The
        first attempt begins with the admission, and each retry has a history row of its own.
        """
        newest = f"SELECT run_id {_IN_PHASE} ORDER BY started_ns DESC LIMIT {_DURATIONS_MAX}"
        began = """SELECT stamp_ns FROM history WHERE history.run_id = runs.run_id
            AND kind IN ('opened', 'released', 'attempt_started') ORDER BY number DESC LIMIT 1"""
        sql = f"""SELECT json_group_array(max(0, closed_ns - coalesce(({began}), started_ns)))
            FROM ({newest}) CROSS JOIN runs USING (run_id)
            WHERE closed_ns >= :since_ns AND {LISTED}"""
        ((lengths,),) = self._rows(sql, name="task", value=task, phase="completed")
        return tuple(json.loads(lengths))

    def _by_attribute(self, name: str, phase: str) -> Counter[str]:
        """Count the runs that started in the period, for each value of an attribute. The query
        jumps through the index from one value to the next.
        """
        values = f"SELECT min(value) FROM {BY_VALUE} WHERE name = :name"
        count = f"""SELECT count(*) {_IN_PHASE.replace(":value", "known.value")}
            AND started_ns >= :since_ns AND {self._is_listed("attributes")}"""
        sql = f"""WITH RECURSIVE known (value) AS (
                SELECT ({values}) UNION ALL
                SELECT ({values} AND value > known.value) FROM known WHERE known.value IS NOT NULL
            ) SELECT json_group_object(value, ({count})) FROM known WHERE value IS NOT NULL"""
        ((counts,),) = self._rows(sql, name=name, phase=phase)
        return Counter({value: count for value, count in json.loads(counts).items() if count})

    def _by_task(self, runs: str, **parameters: str) -> Counter[str]:
        sql = f"SELECT task.value, count(*) FROM {self._with_task(runs)} GROUP BY 1"
        return Counter(dict(self._rows(sql, **parameters)))

    def _with_task(self, runs: str) -> str:
        """A ``FROM`` clause that joins the rows of a query, ``found``, with their ``task``."""
        # The first condition after WHERE expands to ``+task.type = '...'``.
        return f"""({runs}) AS found CROSS JOIN attributes AS task
            ON task.run_id = found.run_id AND task.name = 'task'
            WHERE +task.{_OF_TASKS} AND {self._is_listed("found")}"""

    def _is_listed(self, table: str) -> str:
        """This condition reads each run, so it is used only while hash slots move."""
        if not self._has_hidden_runs:
            return "TRUE"
        return f"EXISTS (SELECT 1 FROM runs WHERE runs.run_id = {table}.run_id AND {LISTED})"

    def _rows(self, sql: str, **parameters: str) -> list[Any]:
        return list(self._select(sql, {"since_ns": self._since_ns, **parameters}))
