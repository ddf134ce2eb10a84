"""Multiplies the runs in a folder of ``bench_waiting.py``, because a million starts take an hour.

It copies the rows of one dormant run under new ids, in the state file of every node. That works for
sleeping and delayed runs. Queued runs must really be started, because their queue knows them too.

    python benchmarks/bench_waiting.py --runs 3200 --data FOLDER --events
    python benchmarks/copy_waiting.py FOLDER 100000
    python benchmarks/bench_waiting.py --runs 100000 --data FOLDER
"""

# ruff: noqa: S608  # the statements contain only the names of tables

import argparse
import time
from collections.abc import Iterator
from contextlib import closing
from hashlib import blake2b
from pathlib import Path
from typing import Any, NamedTuple

import apsw
from attrs import evolve

from flowactor.codec import records
from flowactor.identity import slot_of
from flowactor.machine import TABLES
from flowactor.machine.dormancy.index import DORMANT_RUNS


class Ids(NamedTuple):
    run_id: str
    workflow_id: str


def copies_of(table: str, row: dict[str, Any], model: Ids, new: list[Ids]) -> Iterator[list[Any]]:
    old_name = records.encode_plain(model.workflow_id)
    for ids in new:
        slot = slot_of(ids.workflow_id)
        own = {**ids._asdict(), "slot": slot, "log_index": 0, "ordinal": 0}
        if table == DORMANT_RUNS.name:
            own["record"] = records.encode(evolve(records.decode(row["record"]), slot=slot))
        elif table == "history":
            data = row["data"].replace(model.run_id.encode(), ids.run_id.encode())
            own["data"] = data.replace(old_name, records.encode_plain(ids.workflow_id))
        yield [own.get(column, value) for column, value in row.items()]


def multiply(state: apsw.Connection, total: int) -> None:
    shortest = """SELECT run_id, workflow_id FROM dormant_runs JOIN runs USING (run_id)
        ORDER BY history_length, run_id LIMIT 1"""
    model = Ids(*state.execute(shortest).get)
    existing = state.execute("SELECT count(*) FROM runs WHERE type = 'Trial'").get
    names = (f"trial-{number}" for number in range(existing, total))
    new = sorted(Ids(blake2b(name.encode(), digest_size=16).hexdigest(), name) for name in names)

    for table in TABLES:
        columns = [name for name, _ in (*table.key, *table.columns)]
        if "run_id" in columns:
            select = f"SELECT * FROM {table.name} WHERE run_id = ?"
            insert = f"INSERT INTO {table.name} VALUES ({', '.join('?' * len(columns))})"
            for values in state.execute(select, (model.run_id,)).fetchall():
                row = dict(zip(columns, values, strict=True))
                state.executemany(insert, copies_of(table.name, row, model, new))
    state.execute("""DELETE FROM dormant_totals;
        INSERT INTO dormant_totals SELECT slot, label, count(*) FROM dormant_lists GROUP BY 1, 2""")


def move_timers(state: apsw.Connection, due_ns: int) -> None:
    def moved(record: Any) -> bytes:
        return records.encode(evolve(records.decode(record), due_ns=due_ns))

    state.create_scalar_function("moved", moved)
    state.execute("UPDATE dormant_runs SET record = moved(record)")
    for table in ("timers", "wake_times"):
        state.execute(f"UPDATE {table} SET due_ns = ?", (due_ns,))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("total", type=int)
    parser.add_argument("--due", type=int, help="let all sleeping runs wake in this many seconds")
    options = parser.parse_args()
    paths = sorted(options.folder.glob("*/state-1.db"))
    for path in paths:
        with closing(apsw.Connection(str(path))) as state:
            state.pragma("cache_size", -3_000_000)
            with state:
                multiply(state, options.total)
    if options.due is not None:
        due_ns = time.time_ns() + options.due * 10**9
        for path in paths:
            with closing(apsw.Connection(str(path))) as state, state:
                move_timers(state, due_ns)


if __name__ == "__main__":
    main()
