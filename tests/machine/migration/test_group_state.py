"""A group that receives hash slots learns what their source knows about queues and schedules."""

import pytest
from attrs import evolve

from flowactor.identity import QUEUE_TYPE
from flowactor.levels import MOVED_DECLARATIONS
from flowactor.machine import TABLES
from flowactor.machine.level import RaiseLevel
from flowactor.machine.migration import moves
from flowactor.machine.queues.declarations import DeclareApp
from flowactor.machine.queues.declared import Declaration
from tests.machine.migration.migrating import Migration

MAILS = Declaration(f"{QUEUE_TYPE}/mails", 1, b"\x80", shards=4)


def deploy(groups, release, *declarations, level=MOVED_DECLARATIONS):
    for group in groups:
        group.apply(RaiseLevel(level, "test"), DeclareApp(3, "first", release, declarations))


def test_each_table_of_a_group_has_a_plan_for_new_groups():
    """A table that belongs to no run or slot must be listed in the docstring of ``moves``."""
    own = {table.name for table in TABLES if table.key[0][0] not in {"run_id", "slot"}}
    assert {name for name in own if f"``{name}``" not in moves.__doc__} == set()


@pytest.mark.parametrize("page_rows", [1, 100])
@pytest.mark.parametrize("during_move", [False, True])
@pytest.mark.parametrize("is_dropped", [False, True])
@pytest.mark.parametrize("release", [0, 1, 2])
def test_both_groups_know_the_same(
    groups, monkeypatch, release, is_dropped, during_move, page_rows
):
    """The new group has only seen a later deploy, which drops or edits the queue. An edit without
    a new release is ignored in both groups, so they choose the same shard for a key.
    """
    monkeypatch.setattr(moves, "MOVE_PAGE_ROWS_MAX", page_rows)
    source, target = groups
    other = evolve(MAILS, actor=f"{QUEUE_TYPE}/other")
    deploy([source], 1, MAILS, other)
    edited = () if is_dropped else (evolve(MAILS, release=release, shards=2),)
    if not during_move:
        deploy(groups, release, *edited)
    migration = Migration(source, target, [7])
    migration.freeze()
    migration.expect()
    pages = list(migration.pages())
    deploy(groups, release, *edited)
    target.apply(*pages)
    migration.activate()
    assert target.machine.declarations.known == source.machine.declarations.known


def test_older_levels_copy_no_declarations(groups):
    """A node of a released version would store the row without knowing of it."""
    source, target = groups
    deploy([source], 1, MAILS, level=MOVED_DECLARATIONS - 1)
    Migration(source, target, [7]).run()
    assert not target.machine.declarations.known
