"""Runs the steps with ``process=True`` in a pool of child processes.

- ``pool`` starts the processes, and hands attempts out to them.
- ``order`` decides which waiting attempt is next.
- ``link`` starts one process, reads its reports, and ends it.
- ``tickets`` carries attempts to a process in such a way that they can be taken back.
- ``reports`` and ``logs`` carry heartbeats, outcomes and log records to the node.
- ``signals`` lets a process finish its attempt when the whole service is signalled.

The child starts in ``steps/worker_guard.py``. That file must keep its path, because a node that is
still running after an upgrade of the package starts it by that path.
"""

from typing import TYPE_CHECKING

from flowactor._support.lazy_names import import_on_first_use

if TYPE_CHECKING:
    from flowactor.steps.processes.pool import WorkerProcesses
    from flowactor.steps.worker import Recycling
else:
    import_on_first_use()

__all__ = ["Recycling", "WorkerProcesses"]
