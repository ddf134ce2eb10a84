"""Answers clients' requests about one execution group.

``dispatch`` passes each request to a handler, and ``context`` has the operations that handlers
share. The handlers are grouped by subject: ``runs``, ``run_reads``, ``interaction``, ``actors``,
``variables``, ``repair`` and ``other_groups``. The other modules read state and validate requests
for them.

A handler that reads usually begins with a read barrier (``context.barrier``). A handler that checks
the group's level first awaits ``leases.announced()``, because a group that has just started may not
have reached the level that all nodes support. ``context.code`` leads to the workflow side.

Searches and statistics work by *cell*, which is all runs with the same type and status.
"""
