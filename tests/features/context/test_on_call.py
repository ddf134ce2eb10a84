"""The person on call sees which runs are failing and why, and which failures are repaired."""

from contextlib import suppress
from random import Random

import pytest
import trio

import flowactor as fa
from flowactor.cluster.runs.recent_logs import RecentLogs
from flowactor.limits import ATTEMPT_LOG_BYTES_MAX
from tests.features.sealing.vaults import K1, SECRET
from tests.web.clocks import page_clock  # noqa: F401
from tests.web.reading import check_numbers, get, section, words
from tests.web.stuck_app import ALERTS, BROKEN, FILES, app, book, ingest, nightly, prepare, publish


@pytest.fixture(autouse=True)
def _fresh():
    """Nodes in virtual time do not listen to ``fa.logger``, so they have no lines in memory."""
    ALERTS.clear()
    BROKEN.clear()
    with RecentLogs(1).listening():
        yield


@pytest.mark.long
async def test_failing_steps_are_shown_and_reported(nodes, autojump_clock):
    """This includes steps in queues and compensations. All of it ends with the fix."""
    BROKEN.add("hooli")
    async with nodes(1, app=app) as c:
        client = c.client(1)
        for number in range(3):
            await client.start(ingest, "hooli", id=f"in-{number}", queue=FILES, key="hooli")
        await client.start(publish, id="publish")
        await client.start(book, id="book")
        await trio.sleep(1)
        problems = [x for x in (await client.status()).problems if x.kind != "group_at_risk"]
        assert {(each.kind, each.name, each.count) for each in problems} == {
            ("steps_failing", *each) for each in (("ingest", 2), ("publish", 1), ("book", 1))
        }
        assert "(key hooli): the database refuses connections" in problems[0].summary
        assert await client.select(failing=True, error_type="TimeoutError").count() == 1
        assert await client.select(failing=True, error_type="Error").count() == 0
        page = await get(client)
        assert "No problems" not in page
        assert await check_numbers(client, section(page, "failing")) == 3
        assert not ALERTS
        await trio.sleep(45)
        assert sorted((run.step, run.error_type, run.status.value) for run in ALERTS) == [
            ("announce", "builtins.TimeoutError", "running"),  # its two calls share an alert
            ("release", "builtins.PermissionError", "running"),
            *[("store", "builtins.ConnectionError", "running")] * 2,
        ]
        booking = await client.get_handle("book").describe()
        (line,) = booking.steps[0].last_failure.log
        assert 1000 < len(line.text.encode()) < ATTEMPT_LOG_BYTES_MAX
        (alert,) = (await client.select(id_prefix=f"alert-{booking.run_id}").page(5)).runs
        link = f'/run?id=book&amp;run={booking.run_id}">book</a>'
        assert link in await get(client, f"/run?id={alert.workflow_id}")
        BROKEN.clear()
        for name in ("publish", "book"):
            await client.get_handle(name).terminate()
        await client.get_handle("in-2").result()
        await trio.sleep(1)
        assert "Failing runs" not in await get(client)


@pytest.mark.long
@pytest.mark.parametrize("ring", [None, K1])
async def test_the_log_of_a_failed_attempt_survives_a_deploy(nodes, autojump_clock, tmp_path, ring):
    """It is sealed, and so is the message in ``status``. A step that succeeds stores no lines."""
    BROKEN.update(("hooli", "file-0"))
    async with nodes(1, app=app, ring=ring) as c:
        await c.client(1).start(ingest, "hooli", id="stuck")
        await (await c.client(1).start(prepare, "file-0", id="failed")).wait()
        await c.client(1).execute(ingest, "acme", id="fine")
        await trio.sleep(1)
        (before,) = (await c.client(1).status()).problems
        assert ("refuses" in before.summary) == (ring is None)
        await c.stop()
        await c.start()
        await c.settle()
        client = c.client(1)
        assert (await client.status()).problems == (before,)
        lines = (await client.get_handle("stuck").logs()).lines
        assert [x.text for x in lines] == [
            f"storing row {n} of hooli: {SECRET}" for n in range(10, 30)
        ]
        assert not (await client.get_handle("fine").logs()).lines
        BROKEN.clear()
        await client.get_handle("stuck").result()
        shown = words(section(await get(client, "/run?id=stuck"), "logs"))
        assert 'raise ConnectionError("the database refuses connections") Last log lines' in shown
        assert "info: cleaning file-0" in await get(client, "/run?id=failed")
    files = (path for path in tmp_path.rglob("*") if path.is_file())
    assert any(SECRET.encode() in path.read_bytes() for path in files) == (ring is None)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
async def test_searches_agree_with_lists_about_repairs(nodes, autojump_clock, seed):
    """Runs are retried with their own id or another one, or replaced, with or without success."""
    random = Random(seed)
    async with nodes(1, app=fa.App([prepare])) as c:
        client, failed = c.client(1), []
        for number in range(30):
            BROKEN.clear()
            if random.random() < 0.7:
                BROKEN.add("file")
            run, choice = (
                failed.pop(random.randrange(len(failed))) if failed else None,
                random.random(),
            )
            if run is None or choice < 0.2:
                run = await client.start(
                    prepare, "file", id=run.id if run else f"run-{number}", if_closed="replace"
                )
            else:
                run = await run.fork(id=f"fork-{number}" if choice < 0.5 else None)
            with suppress(fa.WorkflowFailed):
                await run.result()
            failed += [run] * bool(BROKEN)
        await trio.sleep(1)
        runs = [run async for run in client.select()]
        repaired = {run.run_id for run in runs if run.fork_status == "completed"}
        assert len(repaired) > 3
        assert {run.run_id async for run in client.search("@repaired=true")} == repaired
        assert await client.search("@repaired=false").count() == len(runs) - len(repaired)
        errors = section(await get(client), "errors")
        assert f">{len(repaired)}</a> <small>(<a" in errors
        assert await check_numbers(client, errors) == 2


@pytest.mark.long
@pytest.mark.parametrize(("files", "fork_id"), [(2, None), (6, None), (6, "again")])
async def test_a_parent_marks_its_repaired_children(nodes, autojump_clock, files, fork_id):
    """The dialog warns first. The next night's failure with the same ids is not marked."""
    async with nodes(1, app=fa.App([nightly, prepare])) as c:
        client = c.client(1)
        BROKEN.add("file-0")
        night = await client.start(nightly, files, id="night")
        await trio.sleep(1)
        assert "repaired" not in await get(client, "/run?id=night")
        child = client.get_handle("file-0")
        if fork_id is None:  # the first retry fails too
            await (child := await child.fork(despite_parent=True)).wait()
        warning = "The parent night has already received this failure"
        assert warning in words(await get(client, f"/run?id={child.id}"))
        BROKEN.clear()
        await (await child.fork(id=fork_id, despite_parent=True)).result()
        await trio.sleep(1)
        assert "failed repaired" in words(section(await get(client, "/run?id=night"), "family"))
        assert "KeyError repaired" in words(section(await get(client), "errors"))
        await night.terminate()
        for number in range(files):
            await client.get_handle(f"file-{number}").delete()
        BROKEN.add("file-0")
        await (await client.start(nightly, files, False, id="night", if_closed="replace")).wait()
        assert "repaired" not in await get(client, "/run?id=night")
        assert "so retry the parent" in await get(client, "/run?id=file-0")
