"""Reading a batch takes the same work for a large backlog as for a small one."""

import pytest
import sqlalchemy as sql

from flowactor.ext.sqlalchemy.tables import Tables, define_tables
from tests.ext.outbox.backlog import add_starts, read
from tests.ext.sqlalchemy.conftest import url  # noqa: F401


def work_of_reading(tables, connection):
    """SQLite's instructions, or the rows that a server has read."""
    execute = connection.exec_driver_sql
    if connection.dialect.name == "sqlite":
        instructions = []
        connection.connection.set_progress_handler(lambda: instructions.append(1), 1)
        read(tables)
        connection.connection.set_progress_handler(None, 1)
        return len(instructions)
    if connection.dialect.name == "postgresql":
        execute("ANALYZE flowactor_starts")
        counters = "SELECT relname, seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables"
    else:
        execute("ANALYZE TABLE flowactor_starts")
        counters = "SHOW SESSION STATUS LIKE 'Handler_read%%'"
    before = sum(int(count) for _, count in execute(counters))
    read(tables)
    return sum(int(count) for _, count in execute(counters)) - before


@pytest.mark.parametrize("has_indexes", [True, False])
def test_the_indexes_bound_the_work_and_change_no_result(url, has_indexes):  # noqa: F811
    """Tables that have not been migrated give the same rows, but the work grows with them."""
    engine, metadata = sql.create_engine(url, poolclass=sql.NullPool), sql.MetaData()
    defined, work = define_tables(metadata), []
    metadata.create_all(engine)
    for index in defined["starts"].indexes | defined["messages"].indexes:
        if not has_indexes and index.name.endswith(("_id", "_created")):
            index.drop(engine)
    with engine.begin() as connection:
        tables = Tables(connection, defined)
        for numbers in (range(1000), range(1000, 4000)):
            add_starts(tables, numbers)
            work.append(work_of_reading(tables, connection))
    assert (work[1] < 1.2 * work[0]) == has_indexes, work
