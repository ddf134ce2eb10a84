"""Remembers the outcomes of a script's ``fa.run`` calls until its job has finished.

An outcome belongs to a command line, a context, an input, and the number of equal calls before it.
If the script is cut short, a later execution gets the outcome instead of repeating the run. A
*script's job* is an interrupted execution together with those that continue it. An execution
continues a job if it makes that job's last call, and the job's outcomes are deleted when such an
execution ends.

- ``journal``: what one execution records, and what its end deletes.
- ``entries``: the records and their file.
- ``matching``: finds the earlier call that a call repeats.
- ``polling``: recognizes loops that may need new outcomes.
- ``exit_code``: tells the next execution how this one has ended.
- ``awaited_runs``: chooses the workflow id of a call, and records its delivery.
- ``failed_runs``: retries the run of a failed call.
- ``other_runs``: pauses the runs of other interrupted calls.
- ``queue_slots``: notices that such a run blocks the current call in a queue.
- ``process``: whether this process is a script, and whether a signal has interrupted it.

An *execution* is one invocation of the script. A call is identified by the number of its execution
and its own number within it. After a failed call, ``retries`` applies the rule of
``workflow.engine.retries``, and uses its terms.

**Why a file.** It lies beside the node's data. So it can be cleared when Python exits, and read
without starting a node, which would resume the interrupted run only to interrupt it again.

**Costs.** A tenant in the context looks like a fresh request id, and a poll looks like equal rows.
Where the recorded calls do not settle the question, the script stops and asks (``concerns``). The
outcomes of a job that is never continued stay until the file is deleted.
"""
