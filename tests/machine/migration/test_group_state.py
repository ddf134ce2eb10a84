"""A group that receives hash slots learns what their source knows about queues and schedules."""

from secrets import token_hex

import pytest
from attrs import evolve

from flowactor.codec.sealing import Sealer
from flowactor.identity import QUEUE_TYPE, SCHEDULE_TYPE, slot_of
from flowactor.levels import MOVED_DECLARATIONS, SEALED_SCHEDULES
from flowactor.machine import TABLES
from flowactor.machine.level import RaiseLevel
from flowactor.machine.migration import moves
from flowactor.machine.queues.declared import Declaration, DeclareApp
from flowactor.security.keys import KeyRing, Keys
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


def test_an_encrypted_schedule_hears_of_a_rollback_after_its_move(groups):
    """The declaration in force and the node's later report differ in their bytes alone."""
    source, target = groups
    actor = f"{SCHEDULE_TYPE}/report"
    sealer = Sealer(Keys(KeyRing(bytes(32), {"k1": bytes(32)}, "k1")), token_hex=token_hex)

    def declare(release):
        arguments = sealer.seal(b"\x80")
        declaration = Declaration(actor, release, arguments, revision=str(release), app="app")
        for group in groups:
            report = DeclareApp(3, "first", release, (declaration,), "app")
            group.apply(RaiseLevel(SEALED_SCHEDULES, "test"), report)

    declare(2)
    migration = Migration(source, target, [slot_of(actor)])
    migration.freeze()
    migration.expect()
    declare(1)
    declare(1)
    migration.copy()
    migration.activate()
    machine = target.machine
    inbox = machine.runs[machine.find(actor, "").run_id].inbox
    *_, last = inbox.values()
    known = machine.declarations.known[actor]
    assert (last.name, last.arguments, known.release) == ("follow", known.arguments, 1)
