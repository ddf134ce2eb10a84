"""Keeps LangGraph's numbering intact when a recorded call of ``fa.compute`` is skipped.

LangGraph identifies the interrupts, the subgraphs and the ``@task`` calls of a task by their order.
If a skipped call has contained an ``interrupt()``, the next question would get that one's answer,
without anybody being asked. So a call records how far it has advanced each counter, and advances
them again when it is skipped. The counters are in the task's *scratchpad*, which is not public.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any, Final

from langchain_core.runnables.config import var_child_runnable_config
from langgraph.types import interrupt

_SCRATCHPAD: Final = "__pregel_scratchpad"
_CALL: Final = "__pregel_call"
_COUNTERS: Final = ("interrupt_counter", "subgraph_counter", "call_counter")
"""Counts are stored in this order."""


@contextmanager
def counting() -> Iterator[list[int]]:
    """Provide a list with the number of times that the block uses each counter of its task."""
    config: Any = var_child_runnable_config.get() or {}
    counts = [0] * len(_COUNTERS)
    if (scratchpad := config.get("configurable", {}).get(_SCRATCHPAD)) is None:
        yield counts  # an enclosing call has replaced the config
        return

    def counted(index: int, counter: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        counts[index] += 1
        return counter(*args, **kwargs)

    counters = {
        name: partial(counted, index, getattr(scratchpad, name))
        for index, name in enumerate(_COUNTERS)
    }
    options = {**config["configurable"], _SCRATCHPAD: replace(scratchpad, **counters)}
    # This function starts a ``@task``, and uses the counter of the original scratchpad.
    options[_CALL] = partial(counted, _COUNTERS.index("call_counter"), options[_CALL])
    token = var_child_runnable_config.set(config | {"configurable": options})
    try:
        yield counts
    finally:
        var_child_runnable_config.reset(token)


def skip(counts: list[int]) -> None:
    """Advance the counters of the current task by these numbers."""
    config: Any = var_child_runnable_config.get()
    scratchpad = config["configurable"][_SCRATCHPAD]
    interrupts, subgraphs, tasks = counts
    for _ in range(interrupts):
        # Unlike the bare counter, this also stores the answer if a crash has prevented that.
        interrupt("This question was already answered. Send any answer to continue.")
    for counter in [scratchpad.subgraph_counter] * subgraphs + [scratchpad.call_counter] * tasks:
        counter()
