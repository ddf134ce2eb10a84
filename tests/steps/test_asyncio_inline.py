"""The event loop on which simulations run the bodies of asyncio steps."""

import asyncio

import trio

from flowactor.steps.asyncio_inline import run_asyncio


async def running_loop():
    return asyncio.get_running_loop()


def test_a_thread_may_answer_after_the_body_has_ended():
    """A node's loop outlives its steps, so a driver's thread must not crash on this one either."""
    loop = trio.run(run_asyncio, running_loop())
    calls = []
    assert loop.call_soon_threadsafe(calls.append, "late").cancelled()
    assert calls == []


async def test_a_callback_from_a_thread_wakes_the_body():
    """While the body is running, it gets what other threads send."""

    async def body():
        loop = asyncio.get_running_loop()
        answer = loop.create_future()
        loop.call_soon_threadsafe(answer.set_result, "in time")
        return await answer

    assert await run_asyncio(body()) == "in time"
