"""Keeps users' code from starving the node of the GIL.

- ``pacing``: lets only a few step threads compete for the GIL at once.
- ``watch``: finds the threads that hold the GIL for long, and makes them pause.
- ``starvation``: tells a lack of CPU time apart from a held GIL.
- ``system``: real time, and a hook that runs before each line of another thread.
"""

from flowactor.concurrency.gil.pacing import PACER, EngineLoop, PacedBody
from flowactor.concurrency.gil.watch import GIL_WATCH, Enrolled

__all__ = ["GIL_WATCH", "PACER", "EngineLoop", "Enrolled", "PacedBody"]
