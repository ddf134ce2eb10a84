"""The fork of a saga that has compensated repeats the compensated steps."""

from contextlib import asynccontextmanager
from itertools import product

import pytest
import trio

import flowactor as fa
from flowactor.client.handle import read_origin
from flowactor.levels import FAITHFUL_FORKS
from tests.cluster.harness import cluster
from tests.features.repair.sagas import (
    APP,
    DOWN,
    EFFECTS,
    Order,
    Rounds,
    assert_everything_once,
)
from tests.released.recordings import recording

LONG = pytest.mark.long
OLD_WAYS = (
    *("registered_later", "nested", "branches", "side_by_side", "with_children"),
    *("through_a_helper", "paid_before_the_block", "started_above", "spawned_above"),
)
CLEANUP_WAYS = ("reported", "reported_child", "reported_sleep")


@pytest.fixture
def node(tmp_path):
    DOWN.clear()
    EFFECTS.clear()

    @asynccontextmanager
    async def start(**options):
        async with cluster(tmp_path, APP, 1, **options) as c:
            with trio.fail_after(200):
                yield c.client(1)

    return start


async def retried(run, way):
    retry = await run.fork(keys="new")
    if way == "raised_by_code":  # its ``except`` block makes a call of its own
        with pytest.raises(fa.DeterminismViolation, match="while it was handling an error"):
            await retry.result()
        await retry.decide("reuse")
    if way == "registered_later":  # its step only returns its argument, which is no receipt
        with pytest.raises(fa.DeterminismViolation, match="may or may not have compensated"):
            await retry.result()
        await retry.decide("rerun")
    return retry


async def compensated(client, way, *more, name="order"):
    DOWN.update(["ship", *more])
    run = await client.start(Order.run, way, id=name)
    assert (await run.wait()).status is fa.RunStatus.FAILED
    DOWN.clear()
    return run


async def interrupted(client, way, is_cancelled):
    run = await client.start(Order.run, way, id=f"{way}-{is_cancelled}")
    await trio.sleep(0.7)
    if is_cancelled:
        await run.cancel()
    await run.wait()


@recording(APP, level=FAITHFUL_FORKS - 1)
async def sagas_without_marks(c):
    """Returns the effects of each run that a test needs."""
    client, effects = c.client(1), {}

    async def note(name, work):
        EFFECTS.clear()
        await work
        effects[name] = EFFECTS.copy()

    for way in ("plain", "reported_elsewhere", *OLD_WAYS):
        await note(way, compensated(client, way, name=way))
    await note("nested-True", interrupted(client, "nested", True))
    DOWN.add("ship")
    for way, is_cancelled in product(CLEANUP_WAYS, (False, True)):
        await note(f"{way}-{is_cancelled}", interrupted(client, way, is_cancelled))
    return effects


@asynccontextmanager
async def old_saga(folder, name):
    """One of those runs after the upgrade, with its effects so far."""
    DOWN.clear()
    EFFECTS[:] = sagas_without_marks.facts()["result"][name]
    async with sagas_without_marks.upgraded(folder) as c:
        yield c.client(1).get_handle(name)


@pytest.mark.long
@pytest.mark.parametrize(
    "way",
    [
        "plain",
        "registered_later",
        "beside_a_step",
        *(
            pytest.param(way, marks=LONG)
            for way in (
                *("nested", "after_another", "branches", "side_by_side", "converted"),
                *("raised_by_code", "timed_out", "handled_before", "with_children"),
            )
        ),
    ],
)
async def test_the_fork_repeats_exactly_what_was_compensated(node, autojump_clock, way):
    """So does the fork of a fork that has compensated again."""
    async with node() as client:
        run = await compensated(client, way)
        DOWN.add("ship")
        run = await retried(run, way)
        assert (await run.wait()).status is fa.RunStatus.FAILED
        DOWN.clear()
        await (await retried(run, way)).result()
        assert_everything_once()
        assert ("hold" in EFFECTS) == (way in ("nested", "after_another", "side_by_side"))


@pytest.mark.long
async def test_a_saga_that_was_handled_is_not_repeated(node, autojump_clock):
    """The code knows that it was compensated, and has continued without it."""
    async with node() as client:
        fork = await (await compensated(client, "handled_before")).fork()
        await fork.result()
        steps = [event async for event in fork.events() if event.kind == "step_scheduled"]
        assert len(steps) == 9
        assert EFFECTS == ["look", "charge", "reserve", "ship"]


async def test_a_compensation_that_failed_once_is_not_the_cause(node, autojump_clock):
    """Its error equals the one that ended the run."""
    async with node() as client:
        await (await (await compensated(client, "plain", "undo")).fork()).result()
        assert_everything_once()


@pytest.mark.long
async def test_a_run_that_compensates_while_it_is_being_forked(node, autojump_clock, monkeypatch):
    """A fork from the history of the open run would keep the compensated steps."""

    async def read_slowly(*arguments):
        origin = await read_origin(*arguments)
        await trio.sleep(5)
        return origin

    monkeypatch.setattr("flowactor.client.handle.read_origin", read_slowly)
    async with node() as client:
        DOWN.add("ship")
        run = await client.start(Order.run, "plain", id="order")
        await trio.sleep(0.5)
        with pytest.raises(fa.AlreadyExists, match="has an open run"):
            await run.fork(keys="new")
        DOWN.clear()
        await (await run.fork(keys="new")).result()
        assert_everything_once()


async def test_a_cancelled_saga_starts_before_its_first_step(node, autojump_clock):
    """The cancellation has made it compensate."""
    async with node() as client:
        run = await client.start(Order.run, "plain")
        await trio.sleep(0.7)
        await run.cancel()
        await run.wait()
        assert EFFECTS == ["look", "validate"]
        await (await run.fork(keys="new")).result()
        assert_everything_once()


def warnings_of_forks(caplog):
    return [text for text in caplog.messages if text.startswith("a fork of")]


@pytest.mark.long
@pytest.mark.parametrize("is_old", [False, True])
@pytest.mark.parametrize(
    ("before", "effects", "skips"),
    [
        ("do#4", ["ship"], True),
        pytest.param("@failure", ["ship"], True, marks=LONG),
        pytest.param("do#3", ["reserve", "ship"], True, marks=LONG),
        pytest.param("do#1", ["validate", "charge", "reserve", "ship"], False, marks=LONG),
        pytest.param("undo#0", [], False, marks=LONG),
    ],
)
async def test_an_explicit_point_is_kept(
    node, tmp_path, autojump_clock, caplog, is_old, before, effects, skips
):
    """A fork asks before it skips a compensated call, which an operator may have repeated by hand.
    An old history does not say what was compensated, so it only causes a warning.
    """
    async with old_saga(tmp_path, "plain") if is_old else node() as found:
        run = found if is_old else await compensated(found, "plain")
        fork = await run.fork(before, keys="new")
        if skips and not is_old:
            with pytest.raises(fa.DeterminismViolation, match=r"do#2.*a saga has compensated"):
                await fork.result()
            assert EFFECTS == ["look", "validate"]
            await fork.decide("reuse")
        await fork.wait()
        assert ["look", "validate", *effects] == EFFECTS
    assert len(warnings_of_forks(caplog)) == (skips and is_old)


@pytest.mark.parametrize("way", ["plain", *(pytest.param(way, marks=LONG) for way in OLD_WAYS)])
async def test_an_old_saga_is_not_forked_by_default(tmp_path, autojump_clock, way):
    """Its history has no marks, so the caller must name the first compensated step."""
    async with old_saga(tmp_path, way) as run:
        with pytest.raises(fa.InvalidInput, match=r"called .*undo#0.* may have compensated"):
            await run.fork(keys="new")


@LONG
async def test_an_old_cancelled_saga_is_not_forked_by_default(tmp_path, autojump_clock):
    """The refusal names the steps of the block, and a fork before the first of them is right."""
    async with old_saga(tmp_path, "nested-True") as run:
        with pytest.raises(fa.InvalidInput, match="may have compensated do#1, do#2, do#3"):
            await run.fork(keys="new")
        await (await run.fork("do#1", keys="new")).result()
        assert_everything_once()


@LONG
@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.parametrize("way", CLEANUP_WAYS)
async def test_old_cleanup_is_not_taken_for_a_saga(tmp_path, autojump_clock, way, is_cancelled):
    """A step in the ``finally`` block of the interrupted function is no compensation."""
    async with old_saga(tmp_path, f"{way}-{is_cancelled}") as run:
        await (await run.fork(keys="new")).result()
        assert EFFECTS == ["look", "ship"]


@LONG
async def test_the_point_of_the_failure_can_be_chosen(tmp_path, autojump_clock):
    """No step names the point before a failed child, so the refusal offers ``@failure``."""
    async with old_saga(tmp_path, "reported_elsewhere") as run:
        with pytest.raises(fa.InvalidInput, match="before='@failure' if nothing was compensated"):
            await run.fork(keys="new")
        await (await run.fork("@failure", keys="new")).result()
        assert EFFECTS == ["look", "ship"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("way", "reason"),
    [
        ("paid_before_the_block", "not known whether .*do#1 was compensated"),
        ("beside_a_completed_saga", "would also repeat 0/.*do#1 in another branch"),
    ],
)
async def test_no_point_is_guessed(node, autojump_clock, way, reason):
    """A bulk fork refuses the run too, and does not fork its child instead."""
    async with node() as client:
        run = await compensated(client, way)
        before = list(EFFECTS)
        with pytest.raises(fa.InvalidInput, match=reason):
            await run.fork(keys="new")
        report = await (await client.select().begin("fork")).wait()
        assert (report.changed, report.refused) == (0, report.total)
        assert before == EFFECTS


@pytest.mark.long
async def test_a_bulk_fork_leaves_restarted_children_to_their_parent(node, autojump_clock):
    """Otherwise the fork of the child would ship, and so would the fork of the parent."""
    async with node() as client:
        await compensated(client, "with_children")
        report = await (await client.select().begin("fork", keys="new")).wait()
        assert (report.changed, report.unchanged) == (1, 1)
        await client.get_handle("order").result()
        assert EFFECTS == ["look", "charge", "reserve", "ship"]


async def test_continue_as_new_does_not_drop_compensations(node, autojump_clock):
    """The run is parked instead. A saga that has registered none continues."""
    async with node() as client:
        await client.execute(Rounds.run, 1)
        run = await client.start(Rounds.run, 2)
        await trio.sleep(5)
        assert "drops its compensations (undo)" in (await run.describe()).reason
        assert EFFECTS == ["charge"]
