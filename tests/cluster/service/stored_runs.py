"""Writes runs directly into a state store, and searches them."""

from contextlib import closing, contextmanager
from functools import partial

import pytest
from attrs import evolve

from flowactor.cluster.service import cell_search, listing
from flowactor.cluster.service.listing import select_runs
from flowactor.machine import TABLES
from flowactor.machine.rows.tables import run_values
from flowactor.ports import RowWrite
from flowactor.protocol.selection import ListPlace, SelectRuns
from flowactor.storage import DirectoryDisk, InlineWorker, StateStore

OLDER_TABLES = [evolve(table, indexes=(), tallies=(), rare=(), derived=()) for table in TABLES]


@contextmanager
def opened(folder, tables=TABLES):
    with (
        closing(DirectoryDisk(folder)) as disk,
        closing(StateStore(disk, 1, tables, InlineWorker(), on_failure=pytest.fail)) as store,
    ):
        yield store


def shorten(monkeypatch, entries):
    for module in (listing, cell_search):
        monkeypatch.setattr(module, "SHORT_MAX", entries)


def write(store, rows):
    store.write(rows, store.applied_index + 1)
    store.flush()


def row_of(run):
    return RowWrite("runs", (run.run_id,), run_values(run))


def ask(store, criteria, limit, after=None, count_max=100):
    found = []
    place = after and ListPlace(after.started_ns, after.workflow_id, after.run_id)
    store.read(partial(select_runs, SelectRuns(criteria, limit, count_max, place), 0), found.append)
    if isinstance(found[0], BaseException):
        raise found[0]
    return found[0]
