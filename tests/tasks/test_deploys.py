"""A task waits for a node that has its code, and open runs survive edits of a task."""

from dataclasses import asdict, dataclass, make_dataclass

import pytest
import trio

import flowactor as fa
from flowactor.protocol.findings import Cause
from flowactor.tasks.registry import before_its_queue
from flowactor.testing.deployment import check_deployment
from tests.cluster.harness import cluster
from tests.tasks.conftest import running
from tests.tasks.versions import copy_of, declare, deploy

DAY = 86_400
CALLS = []


@dataclass
class Address:
    street: str


def old_app(**options):
    app = fa.App()
    declare(app, copy_of(_old_send), **options)
    return app


def _old_send(to: str) -> str:
    CALLS.append(to)
    return to


def _new_send(to: str, language: str = "en", address: Address | None = None) -> str:
    CALLS.append((to, language, address))
    return to


@pytest.fixture(autouse=True)
def _no_calls():
    CALLS.clear()


async def test_new_tasks_parameters_and_queues_wait_for_their_code(tmp_path, autojump_clock):
    """They are parked, ``check`` knows which code can run them, and a queue keeps its limit."""
    new = fa.App()
    send = declare(new, copy_of(_new_send))
    invoice = declare(new, copy_of(_old_send), "invoice")
    report = declare(
        new, copy_of(_old_send), "report", queue=fa.Queue("reports", rate=fa.Rate(1, per=50))
    )
    async with cluster(tmp_path, old_app(), 1, seconds=2000) as c:
        assert await c.client(1).execute(fa.call(send, "unchanged")) == "unchanged"
        calls = [fa.call(send, "ann", address=Address("Elm")), fa.call(invoice, "bob")]
        calls += [before_its_queue(fa.call(report, name)) for name in ("first", "second")]
        ids = [(await c.client(1).start(call)).id for call in calls]
        await trio.sleep(5)
        assert await c.client(1).search("status=parked").count() == 4
        assert len((await check_deployment(new, c.client(1))).could_resume) == 4
        await deploy(c, new)
        await trio.sleep(20)
        assert len(CALLS) == 4
        for each in ids:
            await c.client(1).get_handle(each).result()
    assert ("ann", "en", Address("Elm")) in CALLS


async def test_a_stored_call_follows_the_names_of_its_parameters(tmp_path, autojump_clock):
    """A keyword that ``**kwargs`` has collected reaches the parameter that replaces it."""

    def before(to: str, subject: str, **extra: int) -> None: ...

    def after(subject: str, to: str, copies: int = 1, **extra: int) -> list[object]:
        return [to, subject, copies, extra]

    old, new = fa.App(), fa.App()
    call = fa.call(declare(old, before), "ann", "hello", copies=2, pages=3)
    declare(new, after)
    async with cluster(tmp_path, old, 1, seconds=2000) as c:
        await c.client(1).start(call, id="mail", delay=100)
        await deploy(c, new)
        assert await c.client(1).get_handle("mail").result() == ["ann", "hello", 2, {"pages": 3}]


def app_with_workflow(function, to, **options):
    @fa.workflow
    async def order() -> None:
        await send(to)
        await fa.sleep(DAY)

    app = fa.App([order])
    send = declare(app, copy_of(function), **options)
    return app


async def test_a_workflow_replays_after_its_task_has_changed(tmp_path, autojump_clock):
    """A new default, queue or priority is the same call, but another argument is not."""
    async with cluster(tmp_path, app_with_workflow(_old_send, "ann"), 1) as c:
        await c.client(1).start("order")
        await trio.sleep(2)
        assert CALLS == ["ann"]
        edited = app_with_workflow(_new_send, "ann", queue="mails", priority=5)
        assert (await check_deployment(edited, c.client(1))).is_safe
        report = await check_deployment(app_with_workflow(_new_send, "bob"), c.client(1))
        assert "to was 'ann', and is 'bob' now" in str(report)


async def test_an_outdated_scheduled_call_is_taken_from_its_schedule(tmp_path, autojump_clock):
    """Otherwise it would wait forever, and its schedule would skip all later times."""
    old = old_app(schedule={"every": 10**7, "name": "daily", "args": ["ann"]})
    new = fa.App()
    declare(
        new, copy_of(_new_send), "moved", schedule={"every": 10**7, "name": "daily", "args": ["b"]}
    )
    async with cluster(tmp_path, old, 1, seconds=2000) as c:
        await c.client(1).queues.pause("default")
        await c.client(1).schedules.trigger("daily")
        await deploy(c, new)
        await c.client(1).queues.resume("default")
        await trio.sleep(5)
    assert CALLS == [("b", "en", None)]


@pytest.mark.parametrize(
    ("of_app", "of_task", "is_kept"),
    [(None, None, True), (60, None, False), (None, 60, False), (60, 600, True)],
)
async def test_a_task_has_its_own_retention_or_the_apps(
    tmp_path, autojump_clock, of_app, of_task, is_kept
):
    """Without either, it is kept for a week."""
    app = fa.App(retention=of_app and fa.Retention(completed=of_app))
    task = declare(app, copy_of(_old_send), retention=of_task and fa.Retention(completed=of_task))
    async with cluster(tmp_path, app, 1, seconds=2000) as c:
        await c.client(1).execute(fa.call(task, "ann"))
        await trio.sleep(200)
        assert await c.client(1).search("type=django_task").count() == is_kept
    if not (of_app or of_task):
        keep = fa.call(task, "ann").filing.keep
        assert (keep.completed_ns, keep.failed_ns) == (7 * DAY * 10**9, 30 * DAY * 10**9)


def app_with_parcel(*fields, removed=()):
    """An app whose task takes a class with these fields."""
    parcel = make_dataclass("Parcel", [(name, str, "") for name in fields])
    parcel.__module__ = __name__
    parcel = fa.changed(removed=removed)(parcel) if removed else parcel

    def ship(item: parcel) -> dict[str, str]:
        return asdict(item)

    app = fa.App()
    return app, declare(app, ship), parcel


async def test_a_rollback_drops_no_field_but_a_declared_removal_does(tmp_path, autojump_clock):
    """Both deploys have the same class, so only the declaration tells them apart. ``check`` asks
    for it before the deploy.
    """
    app, ship, parcel = app_with_parcel("street", "customs")
    rolled_back, _, _ = app_with_parcel("street")
    removed, _, _ = app_with_parcel("street", removed=["customs"])
    async with cluster(tmp_path, app, 1, seconds=2000) as c:
        await c.client(1).start(fa.call(ship, parcel("Elm", "gift")), id="parcel", delay=100)
        report = await check_deployment(rolled_back, c.client(1))
        assert not report.is_safe
        assert '@fa.changed(removed=["customs"])' in str(report)
        assert (await check_deployment(removed, c.client(1))).is_safe
        await deploy(c, rolled_back)
        await trio.sleep(200)
        assert await c.client(1).search("status=parked").count() == 1
        await deploy(c, removed)
        assert await c.client(1).get_handle("parcel").result() == {"street": "Elm"}


@fa.workflow
async def onboard() -> None:
    pass


async def test_the_first_task_of_an_app_waits_for_its_code(tmp_path, autojump_clock):
    """A node that has no tasks accepts it, also with a delay, and ``status`` reports it."""
    new = fa.App([onboard])
    send = declare(new, copy_of(_old_send))
    async with cluster(tmp_path, fa.App([onboard]), 1, seconds=2000) as c:
        for name, delay in (("now", 0), ("later", 100)):
            await c.client(1).start(before_its_queue(fa.call(send, name)), id=name, delay=delay)
        with pytest.raises(fa.InvalidInput, match="job"):
            await c.client(1).start("django_task", "wrong", version=1)
        await trio.sleep(5)
        assert (await check_deployment(new, c.client(1))).is_safe
        [finding] = (await c.client(1).status()).groups[-1].findings
        assert (finding.cause, finding.count) == (Cause.PARKED, 2)
        await deploy(c, new)
        assert CALLS == ["now"]
        assert await c.client(1).get_handle("later").result() == "later"


@pytest.mark.parametrize("is_async", [False, True])
def test_enqueue_reaches_a_node_without_tasks(tmp_path, is_async):
    """The web server has been reloaded with the app's first task, and the node has not."""
    new = fa.App([onboard])
    send = declare(new, copy_of(_old_send))
    with running(fa.App([onboard]), tmp_path):
        handle = trio.run(send.aenqueue, "ann") if is_async else send.enqueue("ann")
    with running(new, tmp_path) as node:
        assert node.client.get_handle(handle.id).result() == "ann"
