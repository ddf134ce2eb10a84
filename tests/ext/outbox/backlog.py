"""Writes and reads a backlog of starts through the tables of either integration."""

from attrs import asdict

import flowactor as fa
from flowactor.ext import outbox
from flowactor.ext.outbox import keys, reading

CALL = fa.call("Mail", queue="default")


def add_starts(tables, numbers):
    row = asdict(outbox.Start.of(CALL, None))
    rows = [row | {"key": keys.new_key(CALL), "id": f"run-{x}", "created": x} for x in numbers]
    tables.insert("starts", rows)


def read(tables):
    """Read the line as an ordered and as an unordered one, and look up ids like a direct start."""
    for unordered in ([], [keys.line_of(CALL)]):
        rows, _ = reading.read_batch(tables, 1e12, 10, has_messages=True, unordered=unordered)
        assert [each.id for each in rows] == [f"run-{x}" for x in range(10)]
        assert unordered or not any(each.unread for each in rows)
    assert reading.has_rows_for(tables, "run-150")
    assert not reading.has_rows_for(tables, "RUN-150")
