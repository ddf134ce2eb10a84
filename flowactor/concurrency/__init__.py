"""Tools for tasks, event loops and threads, which know nothing about workflows or Raft.

For the tasks of one Trio event loop:

- ``Mailbox``: many writers, and one reader that takes all queued messages at once.
- ``TURN``: handles all consequences of one input before the event loop continues.
- ``Promise``: a result that is set once, for any number of waiting tasks.
- ``window.Window``: limits the total size of work in progress, and queues the rest.
- ``supervise``: restarts a task that crashes, up to a limit.
- ``single_error``: raises a single error without the exception groups of nurseries.
- ``trio_runs``: starts an event loop.

Between threads:

- ``bridge``: calls between flowactor's event loop and the program that uses it.
- ``wakeups``: wakes a Trio event loop from another thread.
- ``cpu_limit``: the CPU limit of the container.
- ``gil``: pauses users' code that holds the GIL for too long.
"""

from typing import TYPE_CHECKING

from flowactor._support.lazy_names import import_on_first_use

if TYPE_CHECKING:
    from flowactor.concurrency.mailbox import Mailbox, MailboxClosed
    from flowactor.concurrency.promise import Promise
    from flowactor.concurrency.supervision import (
        RestartLimitExceeded,
        is_broken_invariant,
        single_error,
        supervise,
    )
    from flowactor.concurrency.turn import TURN
else:
    import_on_first_use()

__all__ = [
    "TURN",
    "Mailbox",
    "MailboxClosed",
    "Promise",
    "RestartLimitExceeded",
    "is_broken_invariant",
    "single_error",
    "supervise",
]
