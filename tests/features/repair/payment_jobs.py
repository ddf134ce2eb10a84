"""Workflows of many shapes whose payments time out, and note their idempotency keys."""

from collections import defaultdict
from contextlib import suppress
from itertools import pairwise

import pytest
import trio

import flowactor as fa

ERRORS: dict[str, type[Exception]] = {}
KEYS: dict[str, list[str]] = defaultdict(list)
SECONDS: dict[str, float] = {}
ONCE = fa.FAIL_ON_ERROR


async def _transfer(name: str, _time_ns: int = 0) -> None:
    KEYS[name].append(fa.step_info().idempotency_key)
    await trio.sleep(SECONDS.get(name, 0))
    if name in ERRORS:
        raise ERRORS[name](name)


transfer = fa.step(name="transfer", retry=ONCE, may_change=["_time_ns"])(_transfer)
transfer_remotely = fa.step(name="transfer_remotely", retry=ONCE, on="gpu")(_transfer)


@fa.step(retry=ONCE)
async def transfer_both() -> None:
    for name in ("ann", "bob"):
        await fa.compute("transfer", _transfer, name)


@fa.step
async def note(_name: str) -> None: ...


async def for_each(names, function) -> None:
    """Continue after errors, and raise them at the end."""
    errors = []
    for name in names:
        try:
            await function(name)
        except (TimeoutError, fa.WorkflowFailed) as error:
            errors.append(error)
    if errors:
        raise ExceptionGroup("some have failed", errors)


def child(shape: str, name: str = "bob"):
    return fa.execute_child(payments, shape, name, id=f"{fa.workflow_info().workflow_id}/{name}")


async def in_sequence(name: str) -> None:
    await transfer("ann")
    await transfer(name)


async def continued(name: str) -> None:
    fa.continue_as_new(payments, "sequence", name)


async def compensated(name: str) -> None:
    async with fa.saga() as saga:
        await saga.step(transfer, name, undo=note)


async def handled(name: str) -> None:
    with suppress(TimeoutError):
        await transfer(name)
    await transfer("dan")


async def shared_by_branches(_name: str) -> None:
    names, errors = iter(("bob", "ann", "cid", "dan", "eve")), []

    async def branch() -> None:
        try:
            await for_each(names, transfer)
        except ExceptionGroup as group:
            errors.extend(group.exceptions)

    await fa.gather(branch(), branch())
    if errors:
        raise ExceptionGroup("some have failed", errors)


NAMES = ("ann", "bob", "cid", "dan")
RESUMED = {
    "single": transfer,
    "sequence": in_sequence,
    "checkpoints": lambda _: transfer_both(),
    "gather": lambda _: fa.gather(*map(transfer, NAMES)),
    "batch": lambda _: for_each(NAMES, transfer),
    "timestamps": lambda _: for_each(("bob", "dan"), lambda name: transfer(name, fa.time_ns())),
    "continued": continued,
    "child": lambda _: child("single"),
    "child with work": lambda _: child("sequence"),
    "grandchild": lambda _: child("child"),
    "children": lambda _: fa.gather(child("single"), child("single", "dan")),
}
SHAPES = RESUMED | {
    "remote": transfer_remotely,
    "compensated": compensated,
    "handled": handled,
    "equal calls": lambda name: for_each([name] * 3, transfer),
    "branches": shared_by_branches,
    "later child": lambda _: for_each(("bob", "dan"), lambda name: child("single", name)),
}


@fa.workflow
async def payments(shape: str, name: str = "bob") -> None:
    await SHAPES[shape](name)


APP = fa.App([payments, transfer_remotely])


@pytest.fixture(autouse=True)
def two_time_out():
    KEYS.clear()
    SECONDS.clear()
    ERRORS.clear()
    ERRORS.update(bob=TimeoutError, dan=TimeoutError)


async def failed(starting):
    run = await starting
    await run.wait()
    await trio.sleep(0.3)  # for the children that it cancels
    assert (await run.describe()).status is fa.RunStatus.FAILED
    return run


def choices_seen(name: str = "bob") -> tuple[str, ...]:
    """Whether each execution had the key of the previous one. No two people may share a key."""
    distinct = [key for keys in KEYS.values() for key in set(keys)]
    assert len(distinct) == len(set(distinct))
    return tuple("keep" if first == second else "new" for first, second in pairwise(KEYS[name]))
