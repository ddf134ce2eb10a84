"""Runs step bodies so that none of them can stop the node.

- ``StepExecutor``: the port. It runs one attempt and returns its outcome.
- ``InlineSteps``: in the event loop of the node, for simulations and mock clocks.
- ``IsolatedSteps``: async bodies in an event loop, plain functions in worker threads.
- ``Slots``: bounds how many bodies run at once on a node.

An attempt that does not end when it is cancelled is *abandoned*: the run continues immediately, and
the end of the node does not wait for it. It keeps its slots until it really ends.

A ``Job`` is one attempt, and a *runner* (``BodyRunner``) runs jobs, for example in threads. The
node may give a job up at any time, so only the caller for which ``job.take`` returns True may run
the body. ``job.settle`` delivers the outcome, and must be called in the node's event loop.

A step with ``process=True`` runs in a *worker process*. Its parent is the *guard*, which kills
whatever an interrupted attempt has started.

Invariants:

1. A job runs in at most one thread, and never starts after the node has given it up.
2. ``ended`` is called exactly once for each job, in the node's event loop, after the body has
   ended.
3. Starting or cancelling a job never blocks the node's event loop.
4. Users' objects stay in the body's thread. Only bytes and failures come back.
"""

from typing import TYPE_CHECKING

from flowactor._support.lazy_names import import_on_first_use

if TYPE_CHECKING:
    from flowactor.steps.executor import IsolatedSteps, open_steps
    from flowactor.steps.inline import InlineSteps
    from flowactor.steps.loop_threads import early_asyncio_loop
    from flowactor.steps.outcomes import Outcome, StepExecutor
    from flowactor.steps.slots import Slots, TakenSlots
    from flowactor.steps.worker import WORKER_SETUP
else:
    import_on_first_use()

__all__ = [
    "WORKER_SETUP",
    "InlineSteps",
    "IsolatedSteps",
    "Outcome",
    "Slots",
    "StepExecutor",
    "TakenSlots",
    "early_asyncio_loop",
    "open_steps",
]
