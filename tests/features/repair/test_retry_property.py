"""Generated workflows fail and are retried. Only cleanup may happen twice."""

import tempfile
from collections import Counter
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from hypothesis import event, example, given
from hypothesis import strategies as st

import flowactor as fa
from flowactor.machine.events import Subject
from flowactor.machine.forks.decisions import is_confirmation, subject_of
from tests.cluster.harness import cluster

EFFECTS: Counter[int] = Counter()
REPEATED: list[int] = []
BROKEN: set[int] = set()
CLEANUP: set[int] = set()
"""The parts of the ``finally`` blocks that an error or a cancellation has entered."""


def _happen(number: int) -> None:
    if EFFECTS[number] and number not in CLEANUP:
        REPEATED.append(number)
    EFFECTS[number] = 1


def _numbers_in(parts: list[Any]) -> set[int]:
    return {each for _, number, inner in parts for each in (number, *_numbers_in(inner))}


@fa.step(retry=fa.FAIL_ON_ERROR)
async def act(number: int) -> int:
    if number in BROKEN:
        raise ConnectionError("down" if number % 2 else f"{number} is down")
    _happen(number)
    return number


@fa.step
async def revert(number: int) -> None:
    EFFECTS[number] = 0


@fa.actor
class Book:
    async def _enter(self, number: int) -> None:
        await enter(number)

    @fa.update
    async def post(self, number: int) -> int:
        await self._enter(number)
        return number

    @fa.signal
    async def note(self, number: int) -> None:
        await self._enter(number)


@fa.step
async def enter(number: int) -> None:
    _happen(number)


async def _each(parts: list[Any], saga: Any) -> None:
    for part in parts:
        await _perform(part, saga)


async def _collecting(parts: list[Any], saga: Any, errors: list[Exception]) -> None:
    for part in parts:
        try:
            await _perform(part, saga)
        except Exception as error:  # noqa: BLE001  # the caller decides
            errors.append(error)


async def _perform(part: list[Any], saga: Any) -> None:
    kind, number, parts = part
    errors: list[Exception] = []
    match kind:
        case "undoable" if saga:
            assert await saga.step(act, number, undo=revert) == number
        case "step" | "undoable":
            with fa.CancelScope(shield=True):  # a cancelled step may or may not have its effect
                assert await act(number) == number
        case "update":
            assert await fa.get_actor(Book, "b").update(Book.post, number) == number
        case "signal":
            await fa.get_actor(Book, "b").signal(Book.note, number)
        case "sleep":
            await fa.sleep(number % 3)
        case "sequence":
            await _each(parts, saga)
        case "parallel":
            async with fa.open_nursery() as nursery:
                for each in parts:
                    nursery.start_soon(_perform, each, saga)
        case "ignore" | "collect":
            await _collecting(parts, saga, errors)
        case "collect in parallel":
            async with fa.open_nursery() as nursery:
                for each in parts:
                    nursery.start_soon(_collecting, [each], saga, errors)
        case "finally":
            try:
                await _perform(parts[0], saga)
            except (Exception, fa.Cancelled):
                CLEANUP.update(_numbers_in(parts[1:]))
                raise
            finally:
                await _each(parts[1:], saga)
        case "saga":
            async with fa.saga() as inner:
                await _each(parts, inner)
        case _:
            await fa.execute_child(program, parts, id=f"c{number}" if number % 2 else None)
    if errors and kind != "ignore":
        raise ExceptionGroup("collected", errors)


@fa.workflow
async def program(parts: list[Any]) -> None:
    await _each(parts, None)


APP = fa.App([program, Book])
LEAVES = ("step", "step", "undoable", "undoable", "failing", "update", "signal", "sleep")
BLOCKS = ("sequence", "parallel", "ignore", "collect", "collect in parallel", "finally", "saga")
SHAPES = st.recursive(
    st.sampled_from(LEAVES),
    lambda inner: st.tuples(
        st.sampled_from((*BLOCKS, "collect", "saga", "child")),
        st.lists(inner, min_size=1, max_size=4),
    ),
    max_leaves=12,
)


def numbered(shape, numbers):
    number = next(numbers)
    if shape == "failing":
        BROKEN.add(number)
        return ["undoable" if number % 3 else "step", number, []]
    if isinstance(shape, str):
        return [shape, number, []]
    return [shape[0], number, [numbered(each, numbers) for each in shape[1]]]


def required(part):
    """The effects that a completed run must have had."""
    kind, number, parts = part
    if kind in ("step", "undoable", "update", "signal"):
        yield number
    for each in parts if kind != "ignore" else ():
        yield from required(each)


async def come_to_rest(client):
    """Wait for runs and messages. Arguments never change here, so a doubtful call is new work."""
    while True:
        await trio.sleep(2)
        runs = (await client.select(type=program, status=["running", "parked"]).page(100)).runs
        if not runs:
            return await trio.sleep(18)
        for run in runs:
            handle = client.get_handle(run.workflow_id)
            reason = (await handle.describe()).reason
            is_same = "an equal call" in reason or "first ran without" in reason
            is_same = is_same or is_confirmation(reason) or subject_of(reason) is Subject.KEY
            with suppress(fa.AlreadyClosed):
                await handle.decide("reuse" if is_same else "rerun")


async def retry_until_done(client, parts, way, at_once):
    """Returns the status of the last run, which is ``failed`` after a refusal."""
    run = await client.start(program, parts, id="top")
    for attempt in range(len(BROKEN) + 2):
        await come_to_rest(client)
        if (await run.describe()).status is fa.RunStatus.COMPLETED:
            break
        BROKEN.difference_update(sorted(BROKEN)[: None if at_once else 1])
        if way == "bulk":
            await client.select(type=program, status=["failed", "cancelled"]).fork()
            run = client.get_handle("top")
            continue
        try:
            run = await run.fork(id=f"top-{attempt}" if way == "other id" else None)
        except fa.InvalidInput:
            break
    if (await run.describe()).status is not fa.RunStatus.COMPLETED:
        await come_to_rest(client)
    return (await run.wait()).status


def check(shapes, way, at_once):
    for each in (EFFECTS, REPEATED, BROKEN, CLEANUP):
        each.clear()
    numbers = count()
    parts = [numbered(shape, numbers) for shape in shapes]

    async def main():
        with tempfile.TemporaryDirectory() as folder:
            async with cluster(Path(folder), APP, 1, seconds=3000) as c:
                return await retry_until_done(c.client(1), parts, way, at_once)

    status = trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    assert not REPEATED, parts
    if status is fa.RunStatus.COMPLETED:
        assert [n for n in required(["", 0, parts]) if EFFECTS[n] != 1] == [], parts
    return status


@pytest.mark.long
@given(
    st.lists(SHAPES, min_size=1, max_size=3),
    st.sampled_from(["same id", "other id", "bulk"]),
    st.booleans(),
)
@example([("collect", ["step", "failing", "step"])], "same id", True)
@example([("finally", ["failing", "step"])], "same id", False)
def test_every_finished_effect_happens_once_or_is_compensated(shapes, way, at_once):
    """Causes are fixed one by one or at once. A retry may be refused, but repeats only cleanup."""
    event(check([*shapes, "failing"], way, at_once).value)


@pytest.mark.long
@pytest.mark.parametrize("at_once", [False, True])
@pytest.mark.parametrize(
    "shape",
    [
        ("collect", ["failing", "update", "signal", ("child", ["step"]), "failing", "step"]),
        ("collect", [("saga", ["undoable", "failing"]), ("saga", ["undoable", "undoable"])]),
        ("saga", ["undoable", "step", ("saga", ["undoable"]), ("child", ["step"]), "failing"]),
        ("collect in parallel", ["failing", ("sequence", ["sleep", "step", "update"])]),
    ],
)
def test_usual_shapes_are_not_refused(shape, at_once):
    """The property would also hold if every retry were refused."""
    assert check([shape], "same id", at_once) is fa.RunStatus.COMPLETED


@pytest.mark.long
def test_a_bulk_retry_continues_children_that_failed_one_after_the_other():
    """Their finished steps would make a retry of the parent alone unsafe."""
    shape = ("collect", [("child", ["step", "failing"])] * 2)
    assert check([shape], "same id", True) is fa.RunStatus.FAILED
    assert check([shape], "bulk", True) is fa.RunStatus.COMPLETED
