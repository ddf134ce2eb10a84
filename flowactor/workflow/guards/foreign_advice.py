"""Says what to write in place of a call of Trio, asyncio or a similar library.

Replays compare these texts, so they may change only at a new level.
"""

from typing import Final

from flowactor.workflow.guards.await_chains import LOOP_LIBRARIES

USE_A_STEP: Final = "put the call into an async function marked @fa.step and await that"
FIRST_REPLACEMENTS: Final = {
    "sleep": "await fa.sleep(seconds)",
    "sleep_until": "await fa.sleep_until(when)",
    "sleep_forever": "await fa.sleep_forever()",
    "checkpoint": "await fa.checkpoint()",
    "gather": "await fa.gather(...)",
    "wait_for": "with fa.fail_after(seconds): ...",
    "timeout": "with fa.fail_after(seconds): ...",
    "CancelScope": "with fa.move_on_after(seconds): ..., or with fa.CancelScope() as scope: ...",
    "move_on_after": "with fa.move_on_after(seconds): ...",
    "move_on_at": "with fa.move_on_at(when): ...",
    "fail_after": "with fa.fail_after(seconds): ...",
    "fail_at": "with fa.fail_at(when): ...",
    "open_nursery": "async with fa.open_nursery() as nursery: ...",
    "TaskGroup": "async with fa.open_nursery() as nursery: ...",
    "create_task_group": "async with fa.open_nursery() as nursery: ...",
    "create_task": "async with fa.open_nursery() as nursery: nursery.start_soon(...)",
    "current_time": "fa.now()",
    "wait": "await fa.wait_condition(lambda: ...)",
}
"""The advice that runs of every level get."""
_ALL_REPLACEMENTS: Final = FIRST_REPLACEMENTS | {
    "asyncio.wait": "await fa.race(...) or await fa.gather(...)",
    "asyncio.as_completed": "await fa.race(...) or await fa.gather(...)",
    "ensure_future": FIRST_REPLACEMENTS["create_task"],
    "Semaphore": "async with semaphore: ..., with semaphore = fa.Semaphore(n)",
    "BoundedSemaphore": "async with semaphore: ..., with semaphore = fa.Semaphore(n)",
    "CapacityLimiter": "async with semaphore: ..., with semaphore = fa.Semaphore(n)",
    "Lock": "async with lock: ..., with lock = fa.Lock()",
    "StrictFIFOLock": "async with lock: ..., with lock = fa.Lock()",
    "Event": "await fa.wait_condition(lambda: ...)",
    "Condition": "await fa.wait_condition(lambda: ...)",
    "Future": "await fa.wait_condition(lambda: ...)",
    "Queue": "a list, and await fa.wait_condition(lambda: items)",
    "MemoryReceiveChannel": "a list, and await fa.wait_condition(lambda: items)",
    "MemorySendChannel": "a list, and await fa.wait_condition(lambda: items)",
}


def foreign_message(location: str, name: str) -> str:
    """The message about a foreign await of ``name``.

    The advice is looked up by the full name, and then by its parts from right to left:
    ``asyncio.Lock.acquire``, ``acquire``, ``Lock``.
    """
    parts = name.replace("Impl", "").split(".")
    words = [name, *(part.lstrip("_") for part in reversed(parts[1:]))]
    known = next(filter(None, map(_ALL_REPLACEMENTS.get, words)), USE_A_STEP)
    return with_advice(location, name, known if parts[0] in LOOP_LIBRARIES else USE_A_STEP)


def with_advice(location: str, name: str, advice: str) -> str:
    """The message about a foreign await, with the given advice."""
    return f"{location} uses {name}, which flowactor cannot make durable. Write instead: {advice}."
