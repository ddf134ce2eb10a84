"""A batch takes the same work for a large backlog as for a small one."""

import pytest
import sqlalchemy as sql
from attrs import asdict

import flowactor as fa
from flowactor.ext import outbox, server_sessions
from flowactor.ext.outbox import delivery, journal, keys, ordering, reading
from flowactor.ext.outbox.candidates import Busy
from flowactor.ext.outbox.tables import SMALL_BYTES, load
from flowactor.ext.sqlalchemy.table_access import TableAccess
from flowactor.ext.sqlalchemy.tables import Tables, define_tables
from tests.ext.outbox.backlog import CALL, add_starts, read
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
        for name in server_sessions._PLANNER_SETTINGS:  # as in each transaction of the relay
            execute(f"SET LOCAL {name} = off")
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


def starts_of(calls):
    row = asdict(outbox.Start.of(CALL, None))
    return [
        row | {"key": keys.new_key(call), "id": f"run-{number}", "created": number}
        for number, call in enumerate(calls)
    ]


def with_keys(count):
    return [fa.call("Mail", queue="default", key=str(number)) for number in range(count)]


def signals(count):
    return [outbox.Message.values_of(fa.Message.signal("run", "note")) for _ in range(count)]


BULK = fa.call("Mail", queue="bulk", priority=-1)
BACKLOGS = {
    "one line": lambda count: ("starts", starts_of([CALL] * count)),
    "many lines": lambda count: ("starts", starts_of(with_keys(count))),
    "two lanes": lambda count: ("starts", starts_of([BULK] * count + [fa.call("Mail")] * count)),
    "signals": lambda count: ("messages", signals(count)),
}
ROWS_READ = """
    SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class
    WHERE relname ~ 'flowactor_(starts|messages)'
"""


def relay_batch(tables, bookmarks, overtaken=None):
    """Do the database's part of a batch, and return how many rows PostgreSQL has read."""
    [(before,)] = tables.sessions.query(ROWS_READ)
    rows, _ = reading.read_batch(
        tables, 1e12, 10, has_messages=True, bookmarks=bookmarks, overtaken=overtaken
    )
    batch = ordering.plan(rows, {}, ())
    assert overtaken or len(batch.rows) >= 10
    assert delivery.mark_attempted(tables, batch, 1e9)
    journal.record(tables, batch.rows, journal.BatchSpan("origin", 1, 1e9, 2, 1e9), None)
    delivery.settle(tables, [delivery.TurnOutcome(x) for x in batch.turns if x.row], 1e9, 1e9)
    [(after,)] = tables.sessions.query(ROWS_READ)
    return after - before


@pytest.mark.parametrize("backlog", BACKLOGS)
@pytest.mark.parametrize("statistics", ["none", "outdated", "current"])
def test_postgres_reads_few_rows_whatever_its_statistics_say(postgres, statistics, backlog):
    """Outdated statistics say that the table is empty, although it has many pages."""
    engine, metadata = sql.create_engine(postgres.url, poolclass=sql.NullPool), sql.MetaData()
    defined = define_tables(metadata)
    metadata.create_all(engine)
    table, rows = BACKLOGS[backlog](1500)
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        execute = connection.exec_driver_sql
        execute(f"ALTER TABLE flowactor_{table} SET (autovacuum_enabled = false)")
        if statistics == "outdated":
            connection.execute(defined[table].insert(), rows)
            execute(f"DELETE FROM flowactor_{table}")
            execute(f"VACUUM (ANALYZE, TRUNCATE false) flowactor_{table}")
        connection.execute(defined[table].insert(), rows)
        if statistics == "current":
            execute("ANALYZE")
    access, bookmarks = TableAccess(engine, defined), {}
    access.call(lambda tables: relay_batch(tables, bookmarks))
    assert access.call(lambda tables: relay_batch(tables, bookmarks)) < 600
    if backlog == "one line":
        busy = Busy(lines=frozenset([keys.line_of(CALL)]))
        assert access.call(lambda tables: relay_batch(tables, bookmarks, busy)) < 600


@pytest.mark.parametrize(("size", "is_small"), [(10, True), (SMALL_BYTES, False)])
def test_a_few_small_starts_take_few_statements(url, size, is_small):  # noqa: F811
    """Two read them, one marks them, and three move them to the journal, with all their columns."""
    engine, metadata = sql.create_engine(url, poolclass=sql.NullPool), sql.MetaData()
    defined, statements = define_tables(metadata), []
    metadata.create_all(engine)
    call = fa.call("Mail", "x" * size, queue="default")
    starts = [outbox.Start.of(call, name, delay=60) for name in "ab"]
    with engine.begin() as connection:
        tables = Tables(connection, defined)
        tables.insert("starts", [asdict(each) for each in starts])
        sql.event.listen(connection, "before_cursor_execute", lambda *x: statements.append(x[2]))
        rows, _ = reading.read_batch(tables, 1e12, 10, has_messages=True)
        batch = ordering.plan(rows, {}, ())
        assert batch.rows == starts
        assert delivery.mark_attempted(tables, batch, 5.5)
        journal.record(tables, batch.rows, journal.BatchSpan("origin", 1, 5.5, 2, 6), None)
        delivery.settle(tables, [delivery.TurnOutcome(x) for x in batch.turns], 5.5, 6)
        assert (len(statements) == 6) == is_small
        assert load(tables, "journal", journal.JournalEntry, order=["id"]) == [
            journal.JournalEntry(
                x.key, x.id, x.call, 0, x.created, x.not_before, 5.5, "origin", 1, 2, 6
            )
            for x in starts
        ]
        assert not tables.count("starts")
