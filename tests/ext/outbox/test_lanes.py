"""A backlog in one lane of the outbox delays no other lane, and reorders no workflow id."""

import random

import pytest
import sqlalchemy as sql
from attrs import asdict, evolve

import flowactor as fa
from flowactor.ext import outbox
from flowactor.ext.outbox import delivery
from flowactor.ext.sqlalchemy.tables import Tables, define_tables
from tests.ext.sqlalchemy.conftest import url  # noqa: F401

CALLS = [
    fa.call("Mail", queue="bulk"),
    fa.call("Mail", queue="urgent"),
    fa.call("Mail"),
    fa.call("Order"),
]


@pytest.fixture
def tables(url, monkeypatch):  # noqa: F811
    monkeypatch.setattr(delivery, "BATCH_ROWS", 10)
    engine, metadata = sql.create_engine(url), sql.MetaData()
    defined = define_tables(metadata)
    metadata.create_all(engine)
    with engine.begin() as connection:
        yield Tables(connection, defined)
    engine.dispose()


@pytest.mark.parametrize("seed", range(2))
def test_every_lane_advances_in_every_batch(tables, seed):
    """The last lane has the random keys of 0.5.0, and some ids have starts in several lanes."""
    chance, waiting = random.Random(seed), {}
    for lane in chance.sample(range(5), 5):
        for _ in range(chance.choice([1, 15, 40])):
            row = outbox.Start.of(CALLS[lane % 4], f"run-{chance.randrange(150)}")
            key = chance.randbytes(16).hex() if lane == 4 else row.key
            waiting[evolve(row, key=key, created=float(len(waiting)))] = lane
    tables.insert("starts", [asdict(row) for row in waiting])
    while waiting:
        batch = delivery.next_batch(tables, 1e12, has_messages=True)
        rows = [row for sequence in batch.sequences for row in sequence]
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
    batch = delivery.next_batch(tables, 1e12, has_messages=True)
    assert [rows[0].id for rows in batch.sequences if rows[0].table == "starts"] == ["other"]
