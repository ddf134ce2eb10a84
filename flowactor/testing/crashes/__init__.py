"""``pytest --crash-test`` repeats a test with a crash after each effect of each step.

``observers`` report the effects of an attempt to ``effects``. A ``trial`` is one execution of the
test, in which one attempt may die. ``verdicts`` compares the trials, ``plugin`` runs them
under a ``watchdog``, and ``summary`` compares their ``findings`` with the known ones.
``mock_effects`` judges the calls of mocks and fakes, and ``answers`` repeats their answers for the
retry. ``stopping`` ends a dead attempt, and ``direct`` repeats the calls that need no node.
``paths`` spares a test the crashes that earlier tests have covered.

No simulator is involved. The user needs to know whether a step can be cut short and run again, and
an ordinary test already supplies the input, the signals, the mock servers and a clean database. A
separate command would have to snapshot and restore databases.

The engine has one hook for it, ``cluster/attempts/step_probe.py``. A dead attempt ends like one
that lost its worker, so it does not count towards the retry limit, and its hooks, heartbeats and
checkpoints behave as after a real crash. Its sibling steps keep running.

Damage counts as a loss if the retry has skipped an effect that the crash prevented, and otherwise
as a repetition. Locks that the system would free are freed when the attempt dies. Locks in Redis
or a cache stay, because a retry must cope with them. They expire early only if the retry waits for
them, or if the task's next call comes much later. They are removed after the trial.

Steps without observed effects are first crashed all in one trial, and one by one only if that
fails. An async step cannot be held for an overlap, because the observers of plain drivers would
block its event loop.
"""
