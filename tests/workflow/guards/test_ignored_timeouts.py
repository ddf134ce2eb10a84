"""Code that expects ``wait_condition`` to raise ``TimeoutError`` gets a warning."""

# ruff: noqa: SIM105, UP041  # ported code is written like this

import asyncio
from contextlib import suppress

import flowactor as fa
from flowactor.workflow.guards import ignored_timeouts
from tests.cluster.harness import cluster


async def ported():
    try:
        await fa.wait_condition(lambda: False, timeout=1)
    except TimeoutError:
        return


async def approved_in_time():
    try:
        await fa.wait_condition(
            lambda: True,
            timeout=1,
        )
    except (KeyError, asyncio.TimeoutError):
        pass
    else:
        await fa.sleep(1)


async def skips_the_rest():
    with suppress(TimeoutError):
        await fa.wait_condition(lambda: False, timeout=1)
        await fa.sleep(1)


async def in_a_helper():
    try:
        await sleeps()
    except TimeoutError:
        return


async def sleeps():
    await fa.wait_condition(lambda: False, timeout=1)


async def sleeps_as_in_temporal():
    with suppress(TimeoutError):
        await fa.wait_condition(lambda: False, timeout=1)
    try:
        await fa.wait_condition(lambda: False, timeout=1)
    except TimeoutError:
        pass


async def uses_the_result():
    try:
        await fa.wait_condition(lambda: True)
        _ = await fa.wait_condition(lambda: False, timeout=1)
        if await fa.wait_condition(lambda: True, timeout=1):
            raise TimeoutError  # noqa: TRY301
    except TimeoutError:
        await fa.wait_condition(lambda: False, timeout=1)


RIGHT = (sleeps, sleeps_as_in_temporal, uses_the_result)
WRONG = (ported, approved_in_time, skips_the_rest, in_a_helper)


@fa.workflow
async def waits_twice(number: int) -> None:
    for _ in range(2):
        await (RIGHT + WRONG)[number]()


async def test_each_mistake_is_reported_once(tmp_path, autojump_clock, caplog, monkeypatch):
    """The run still completes, and an interruptible sleep gets no warning."""
    monkeypatch.setattr(ignored_timeouts, "_REPORTED", set())
    async with cluster(tmp_path, fa.App([waits_twice]), 1) as nodes:
        for number, function in enumerate(RIGHT + WRONG):
            caplog.clear()
            await (await nodes.client(1).start(waits_twice, number)).result()
            warnings = [text for text in caplog.messages if "wait_condition" in text]
            assert len(warnings) == (function in WRONG), function
            assert all("test_ignored_timeouts.py:" in text for text in warnings)
