"""Keeps users' code from starving the node of the GIL.

- ``pacing``: starts plain steps at a pace that the node can bear. ``bodies`` describes each one.
- ``pauses``: makes them take turns if too many compute at once all the same.
- ``watch``: finds the threads that hold the GIL for long, and makes them pause.
- ``starvation``: tells a lack of CPU time apart from a held GIL.
- ``switch_interval``: shortens the interpreter's switch interval, and restores it.
- ``on_demand``: the background thread of the pacer and of the watchdog.
- ``system``: real time, and a hook that runs before each line of another thread.

The *pacer* limits how many steps compete with the node for the GIL, and the *watchdog* finds the
threads that hold it for too long.

- A *look* is one round in which the pacer measures the running bodies.
- A *permit* allows a body to start. The body needs it only for its first moments of CPU time.
- A *gate* is a one-time hook in the body's thread, in which it can be paused (see ``pauses``).
- A *slice* is the time since the body last waited.
- The *switch interval* is how long a thread waits for the GIL before it asks its holder to yield.
- A *credit* is time that the body lost waiting for the GIL. It extends the step's timeouts.
"""

from flowactor.concurrency.gil.bodies import PacedBody
from flowactor.concurrency.gil.pacing import PACER, EngineLoop
from flowactor.concurrency.gil.switch_interval import SWITCH_INTERVAL
from flowactor.concurrency.gil.watch import GIL_WATCH, Enrolled

__all__ = ["GIL_WATCH", "PACER", "SWITCH_INTERVAL", "EngineLoop", "Enrolled", "PacedBody"]
