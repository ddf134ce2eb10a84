"""Dormant runs: open runs that only wait, and exist only on disk. Since level 10.

A dormant run still has the status
``running``, but it has no owner and uses no memory. So a restart or a failover does not touch it.

Take a trial period that sends a mail and then sleeps for a month:

1. Its owner sees that the group has many waiting runs, and that the code of this one has nothing to
   do. It proposes ``UnloadRuns`` (``cluster.runs.unloading``).
2. The machine checks that nothing has happened to the run since. It stores the time of the timer in
   an index, counts the run in some totals, and removes it from memory. The rows of the run's inbox,
   steps and timers stay where they are.
3. Somebody opens the run's page. The node reads a temporary copy with ``LiveState.inspect``, and
   the run stays dormant. Reads are local, so they must never change which runs are loaded.
4. The timer falls due, or a signal arrives. The machine *wakes* the run: it loads the rows, and
   gives the run back to its previous owner, which replays the history.

``index`` has what is stored about dormant runs, and ``rules`` unloads and wakes them. ``pace``
limits how fast they wake, and ``checks`` records which of them have been replayed since a deploy.

**Why the owner decides.** A long activation is cut into several, and only the interpreter knows
that another one must follow. A rule that looked only at the state would strand such a run. The
policy can also change between releases, because it is not replicated.

**Costs.**

- Code that no longer matches a dormant run's history is noticed only when the background check
  reaches the run, or when it wakes.
- If many timers fall due together, they fire at the pace that the group can handle. An operation on
  one run can then overtake the timers of other runs, but never the timers of its own run. Queues
  restore the order of their delayed runs (``machine.queues.due_order``).
"""
