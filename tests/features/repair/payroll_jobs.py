"""Workflows that finish some of their work before they fail, and a node that runs them."""

from contextlib import asynccontextmanager

import pytest

import flowactor as fa
from tests.cluster.harness import OUTSIDE, cluster
from tests.features.repair.workflows import BROKEN, Line, Parent, work
from tests.released.policies import FAIL_ON_ERROR

KEYS: dict[str, set[str]] = {}


@fa.step(retry=FAIL_ON_ERROR)
async def pay(name: str, stamp: int = 0) -> str:
    KEYS.setdefault(name, set()).add(fa.step_info().original_key)
    await fa.compute("debit", _debit, name)
    if name in BROKEN:
        raise ConnectionError(f"the bank of {name} is down")
    OUTSIDE.bump(name)
    return name.upper()


async def _debit(name: str) -> None:
    OUTSIDE.bump(f"debit {name}")


@fa.workflow
async def payroll(names: list[str], stamps: bool = False) -> list[str]:
    paid, errors = [], []
    for name in names:
        try:
            paid.append(await pay(name, fa.time_ns() * stamps))
        except ConnectionError as error:
            errors.append(error)
    if errors:
        raise ExceptionGroup("some payments have failed", errors)
    return paid


@fa.workflow
async def with_fallback() -> None:
    async with fa.saga() as saga:
        saga.on_failure(work, "refund")
        await work("charge")
        await work("b")


@fa.workflow
async def nested(names: list[str], undoes: bool = False) -> None:
    try:
        await fa.execute_child(Parent.run, names, id="middle")
    except fa.WorkflowFailed:
        if undoes:
            await work("undo")
        raise


@fa.workflow
async def rendering(how: str) -> None:
    async def render(name):
        try:
            await (fa.sleep(100) if name == "slow" else work(name))
        finally:
            with fa.CancelScope(shield=True):
                await fa.gather(work(f"delete {name}"))

    if how == "branches":
        await fa.gather(render("a"), render("slow"))
    elif how == "collected":
        errors = []
        try:
            await render("a")
        except ValueError as error:
            errors.append(error)
        await render("c")
        if errors:
            raise ExceptionGroup("incomplete", errors)
    else:
        await render("a")


@fa.workflow
async def by_cheque(names: list[str]) -> None:
    errors = []
    for name in names:
        try:
            await pay(name)
        except ConnectionError as error:
            if name == "a":
                errors.append(error)
            else:
                await pay(f"cheque {name}")
                await pay(f"letter {name}")
    if errors:
        raise errors[0]


APP = fa.App([payroll, with_fallback, nested, Line, Parent, rendering, by_cheque])


@pytest.fixture
def node(tmp_path):
    BROKEN.clear()
    KEYS.clear()

    @asynccontextmanager
    async def start(app=APP, **options):
        async with cluster(tmp_path, app, 1, **options) as c:
            yield c.client(1)

    return start


async def failed(client, broken, *call, **options):
    BROKEN.update(broken)
    run = await client.start(*call, **options)
    assert (await run.wait()).status is fa.RunStatus.FAILED
    BROKEN.clear()
    return run
