"""A backlog in one lane of the outbox delays no other lane, and reorders no workflow id."""

import random

import pytest
import sqlalchemy as sql
from attrs import asdict, evolve

import flowactor as fa
from flowactor.ext import outbox, system
from flowactor.ext.outbox import keys, ordering, reading
from flowactor.ext.sqlalchemy.tables import Tables, define_tables
from tests.ext.sqlalchemy.conftest import url  # noqa: F401

CALLS = [
    fa.call("Mail", queue="bulk"),
    fa.call("Mail", queue="urgent"),
    fa.call("Mail"),
    fa.call("Order"),
]


@pytest.fixture
def tables(url):  # noqa: F811
    engine, metadata = sql.create_engine(url), sql.MetaData()
    defined = define_tables(metadata)
    metadata.create_all(engine)
    with engine.begin() as connection:
        yield Tables(connection, defined)
    engine.dispose()


def next_batch(tables):
    rows, _ = reading.read_batch(tables, 1e12, 10, has_messages=True)
    return ordering.plan(rows, {}, {each.line for each in rows}).rows


@pytest.mark.parametrize("seed", range(2))
def test_every_lane_advances_in_every_batch(tables, seed):
    """The last lane has the random keys of 0.5.0, and some ids have starts in several lanes."""
    rng, waiting = random.Random(seed), {}
    for lane in rng.sample(range(5), 5):
        for _ in range(rng.choice([1, 15, 40])):
            row = outbox.Start.of(CALLS[lane % 4], f"run-{rng.randrange(150)}")
            key = rng.randbytes(16).hex() if lane == 4 else row.key
            waiting[evolve(row, key=key, created=float(len(waiting)))] = lane
    tables.insert("starts", [asdict(row) for row in waiting])
    while waiting:
        rows = next_batch(tables)
        for lane in set(waiting.values()):
            first = next(row for row in waiting if waiting[row] == lane)
            assert first.id in {row.id for row in rows}
        for row in rows:
            assert row == next(each for each in waiting if each.id == row.id)
            del waiting[row]
        tables.delete("starts", [row.key for row in rows])


def test_a_backlog_of_messages_holds_up_only_the_starts_of_their_ids(tables):
    """A cancellation that has not been read yet may precede such a start."""
    cancellations = [outbox.Message.values_of(fa.Message.cancel(str(x))) for x in range(30)]
    tables.insert("messages", cancellations)
    tables.insert("starts", [asdict(outbox.Start.of(CALLS[0], x)) for x in ("29", "other")])
    assert [row.id for row in next_batch(tables) if row.table == "starts"] == ["other"]


def test_a_negative_priority_gets_the_room_that_is_left(tables):
    """It is older than all other starts, and still advances."""
    for priority, count in ((-10, 40), (0, 13)):
        call = fa.call("Mail", queue="bulk", priority=priority)
        tables.insert("starts", [asdict(outbox.Start.of(call, None)) for _ in range(count)])
    for expected in ([-10] + [0] * 10, [-10] * 7 + [0] * 3, [-10] * 10):
        rows = next_batch(tables)
        assert [row.decoded().place.priority for row in rows] == expected
        tables.delete("starts", [row.key for row in rows])


@pytest.mark.parametrize("collation", ["da-x-icu", "cy-x-icu"])
def test_lines_advance_in_a_collation_with_digraphs(postgres, monkeypatch, collation):
    """Danish sorts "aa" after "z", and Welsh treats "dd" and "ff" as letters."""
    engine, metadata = sql.create_engine(postgres.url, poolclass=sql.NullPool), sql.MetaData()
    defined = define_tables(metadata)
    defined["starts"].c.key.type = sql.String(32, collation=collation)
    metadata.create_all(engine)
    calls = (fa.call("Mail", queue="bulk", key=str(number)) for number in range(200))
    by_last_digit = {keys.line_of(call)[-1]: call for call in calls}
    with engine.begin() as connection:
        tables = Tables(connection, defined)
        for digit, call in by_last_digit.items():
            monkeypatch.setattr(system, "unique_id", lambda digit=digit: digit * 32)
            row = outbox.Start.of(call, "mail")
            tables.insert("starts", [asdict(row)])
            rows, _ = reading.read_batch(tables, 1e12, 10, has_messages=True)
            assert [each.key for each in ordering.plan(rows, {}, ()).rows] == [row.key]
            tables.delete("starts", [row.key])
