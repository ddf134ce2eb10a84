"""Built-in workflows need the role of the operation that they perform."""

from datetime import UTC, datetime
from pathlib import Path

import pytest

import flowactor as fa
from flowactor.cluster.api.access import Access
from flowactor.identity import BACKUP_SCHEDULE, BACKUP_TYPE, BUILT_IN_TYPES, SCHEDULE_TYPE
from flowactor.observability import ignore
from flowactor.protocol.built_ins import ROLES
from flowactor.security import Account, Role
from tests.cluster.harness import cluster

NEVER = "0 0 1 1 *"


@fa.workflow
async def report() -> None:
    pass


def test_every_built_in_type_has_a_role(tmp_path):
    """A new built-in type, or a new step that sends requests as its node, needs a decision."""
    app = fa.App([], backups=fa.Backups(tmp_path, cron=NEVER))
    assert ROLES.keys() == {*BUILT_IN_TYPES, *(name for name, _ in app.registered)}
    assert [name for name, role in ROLES.items() if role is not Role.OPERATOR] == [BACKUP_TYPE]
    sources = {path: path.read_text() for path in Path(fa.__file__).parent.rglob("*.py")}
    as_node = {path.stem for path, text in sources.items() if "ENGINE_STEPS." in text}
    assert as_node == {"bulk_run", "scheduled"}, "give the new workflow a role in ROLES"


async def test_an_operator_cannot_cause_or_prevent_a_backup(tmp_path, autojump_clock):
    """Each way to start the workflow or to change a schedule of it needs the role admin."""
    app = fa.App([report], backups=fa.Backups(tmp_path / "backups", cron=NEVER))
    async with cluster(tmp_path, app, 1) as c:
        admin, serve = c.client(1), c.client(1)._sender._channel.request
        olga = fa.Client(Access(Account("olga", Role.OPERATOR), serve, ignore))
        backups = fa.Schedule("more", fa.call(BACKUP_TYPE), cron=NEVER)
        await admin.schedules.put(backups)
        run = await admin.schedules.trigger(BACKUP_SCHEDULE)
        await run.result()
        actor = await admin.get_handle(f"{SCHEDULE_TYPE}/more").describe()
        day = datetime(2020, 1, 1, tzinfo=UTC)
        attempts = [
            lambda: olga.start(BACKUP_TYPE),
            lambda: olga.start(report, id=f"{BACKUP_SCHEDULE}@2040-01-01T00:00:00Z"),
            lambda: olga.schedules.put(fa.Schedule("mine", fa.call(BACKUP_TYPE), every=1)),
            lambda: olga.schedules.put(fa.Schedule("more", fa.call(report), cron=NEVER)),
            lambda: olga.debounce(fa.call(BACKUP_TYPE), id="d", quiet=1),
            lambda: olga.get_handle(run.id).fork(before="flowactor.backup"),
            lambda: olga.get_handle(run.id).delete(),
            lambda: olga.get_handle("", actor.run_id).pause(),
            lambda: olga.get_handle("", actor.run_id).update("trigger"),
            lambda: olga.get_handle(f"{SCHEDULE_TYPE}/new").signal("declare", backups, 9),
            lambda: olga.search(f"type={BACKUP_TYPE}").delete(),
            lambda: olga.search(f"type={SCHEDULE_TYPE}").pause(),
        ]
        for name in (BACKUP_SCHEDULE, "more"):
            attempts += [
                lambda name=name: olga.schedules.trigger(name),
                lambda name=name: olga.schedules.pause(name),
                lambda name=name: olga.schedules.delete(name),
                lambda name=name: olga.schedules.backfill(name, day, day),
            ]
        for attempt in attempts:
            with pytest.raises(fa.Forbidden, match="needs the role admin"):
                await attempt()
        await olga.schedules.put(fa.Schedule("reports", fa.call(report), cron=NEVER))
        await (await olga.schedules.trigger("reports")).result()
        done = await (await olga.search("status=completed").begin("delete")).wait()
        assert (done.total, await run.result()) == (1, "skipped in virtual time")
