"""Runs that 0.9.0 has left open around a cancellation or a timeout end as they would have there.

The recording runs every case twice. The first run ends under 0.9.0, which gives the expected status
and effects. The second is left open at the same point, and today's code finishes it.
"""

import asyncio

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import OUTSIDE
from tests.released.recordings import recording


@fa.step
async def do(what: str) -> None:
    OUTSIDE.bump(f"{fa.step_info().workflow_id}: {what}")


@fa.step
async def hang() -> None:
    await trio.sleep_forever()


@fa.workflow
async def slow_to_end() -> None:
    try:
        await fa.sleep_forever()
    finally:
        with fa.CancelScope(shield=True):
            await fa.sleep(10)


async def in_finally() -> None:
    try:
        await fa.sleep(40)
    finally:
        await do("release")


async def in_asyncio_clause() -> None:
    try:
        await fa.sleep(40)
    except asyncio.CancelledError:
        with fa.CancelScope(shield=True):
            await do("release")
        raise


async def shielded_after_a_step() -> None:
    try:
        await hang()
    finally:
        with fa.CancelScope(shield=True):
            await do("first")
            await fa.sleep(30)
            await do("second")
        await do("unshielded")


async def after_a_deadline() -> None:
    with fa.move_on_after(1):
        await in_finally()
    try:
        with fa.fail_after(1):
            await hang()
    finally:
        await do("remove")
        await fa.sleep(30)
        await do("report")


async def saga_with_a_child() -> None:
    async with fa.saga() as saga:
        saga.on_failure(do, "refund")
        saga.on_failure(fa.sleep, 30)
        await fa.execute_child(slow_to_end)


async def continuing_saga() -> None:
    async with fa.saga() as saga:
        await saga.step(do, "charge", undo=do)
        await fa.sleep(30)
        fa.continue_as_new(old_cleanup, "nothing")


async def nothing() -> None:
    await do("continued")


CODE = {
    each.__name__: each
    for each in (
        in_finally,
        in_asyncio_clause,
        shielded_after_a_step,
        after_a_deadline,
        saga_with_a_child,
        continuing_saga,
        nothing,
    )
}
CASES = [
    f"{name}/{event}"
    for name in CODE
    for event in ("cancelled before", "cancelled after", "timeout", "left alone")
    if name != "nothing"
    and (event != "left alone" or name in ("after_a_deadline", "continuing_saga"))
]


@fa.workflow
async def old_cleanup(name: str) -> None:
    await CODE[name]()


APP = fa.App([old_cleanup, slow_to_end])


async def begin(client, prefix: str) -> None:
    for case in CASES:
        name, event = case.split("/")
        timeout = 20 if event == "timeout" else None
        await client.start(old_cleanup, name, id=prefix + case, timeout=timeout)
    await trio.sleep(3)
    await cancel(client, prefix, "cancelled before")
    await trio.sleep(1)


async def cancel(client, prefix: str, event: str) -> None:
    for case in CASES:
        run = client.get_handle(prefix + case)
        if case.endswith(event):
            await run.cancel()


async def finish(client, prefix: str) -> dict[str, list[str]]:
    """Return the status of each case, and its effects from now on."""
    OUTSIDE.reset()
    await cancel(client, prefix, "cancelled after")
    ends = {case: await client.get_handle(prefix + case).wait() for case in CASES}
    return {
        case: [
            end.status.value,
            *(x.partition(": ")[2] for x, _, _ in OUTSIDE.done if x.startswith(prefix + case)),
        ]
        for case, end in ends.items()
    }


@recording(APP, level=12)
async def open_cleanups(c):
    await begin(c.client(1), "ended/")
    expected = await finish(c.client(1), "ended/")
    await begin(c.client(1), "open/")
    return expected


@pytest.mark.long
async def test_open_runs_have_the_same_effects_as_under_their_release(tmp_path, autojump_clock):
    """None is parked, and none makes a call that 0.9.0 would have skipped."""
    expected = open_cleanups.facts()["result"]
    assert expected["in_finally/cancelled after"] == ["cancelled"]
    assert expected["saga_with_a_child/timeout"] == ["timed_out"]
    assert expected["continuing_saga/left alone"] == ["completed", "continued"]
    async with open_cleanups.upgraded(tmp_path) as c:
        assert await finish(c.client(1), "open/") == expected
