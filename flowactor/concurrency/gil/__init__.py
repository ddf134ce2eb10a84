"""Keeps users' code from starving the node of the GIL.

- ``pacing``: starts plain steps at a pace that the node can bear. ``bodies`` describes each one.
- ``pauses``: makes them take turns if too many compute at once all the same.
- ``watch``: finds the threads that hold the GIL for long, and makes them pause.
- ``starvation``: tells a lack of CPU time apart from a held GIL.
- ``switch_interval``: shortens the interpreter's switch interval, and restores it.
- ``on_demand``: the background thread of the pacer and of the watchdog.
- ``system``: real time, and a hook that runs before each line of another thread.
"""

from flowactor.concurrency.gil.bodies import PacedBody
from flowactor.concurrency.gil.pacing import PACER, EngineLoop
from flowactor.concurrency.gil.switch_interval import SWITCH_INTERVAL
from flowactor.concurrency.gil.watch import GIL_WATCH, Enrolled

__all__ = ["GIL_WATCH", "PACER", "SWITCH_INTERVAL", "EngineLoop", "Enrolled", "PacedBody"]
