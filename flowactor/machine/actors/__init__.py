"""Keyed actors: their life cycle, state, reminders and failed messages.

An actor is a run with the id ``TYPE/KEY`` and version 0. Unlike other runs, it keeps its state in
rows instead of rebuilding it from a history. Its interpreter is in ``workflow.keyed``. A message
takes this path::

    UpdateRun -> machine: creates or wakes the actor; the update is in its inbox          commit 1
    owner: for each waiting message, a new scheduler and a new object from the rows
       it ends     AnswerUpdate, EndMessage(changed rows)
       it waits    BeginMessage, ScheduleStep, ...; later messages stay in the inbox
    Advance -> machine: writes the rows, stores the answers                               commit 2

A new owner reads the rows, and replays from the ``BeginMessage`` that has no matching end.

**Invariants.**

1. Rows change only at ``EndMessage``, except that the machine changes the rows of an idle queue
   (``machine.queues.direct``). A query sees one consistent state: while it runs, the machine keeps
   the previous values of the rows that change.
2. The number of a message is the first part of its task paths, so the run ids of children never
   repeat. Idempotency keys and random numbers derive from ``machine.execution.call_identities``
   instead.
3. Actors become idle by log time, at the same entry on all nodes, and only with an empty inbox.
4. A reminder is a row of the actor, and is handled only if that row is unchanged when it is due.
   One entry fires at most 64 reminders, so a backlog does not stall the group.
5. Handling messages deletes history rows beyond ``ACTOR_HISTORY_ROWS`` and answers older than
   ``id_span_ns``. Row 1 is always kept. Large collections are cleared in batches
   (``machine.retention.sweeper``).
"""
