"""``pytest --crash-test`` repeats a test with a crash after each effect of each step.

Suppose that a step sends an email and then commits a row:

1. ``plugin`` runs the test normally. Each execution of the test is a ``trial``. The ``observers``
   patch common libraries, and report the email and the commit to ``effects``.
2. A second trial without a crash shows which values differ anyway, such as generated ids.
3. In the third trial, the step's attempt *dies* right after the email. ``stopping`` keeps it from
   doing anything more, and the step is retried.
4. ``verdicts`` compares this trial with the first one, and finds that the email was sent twice.
5. The fourth trial crashes after the commit. At the end, ``summary`` compares all ``findings`` with
   the project's known findings.

``mock_effects`` judges the calls of a stand-in, and ``answers`` repeats its answers for the retry.
``direct`` handles steps and tasks that a test calls without a node. ``paths`` skips crashes that
earlier tests have covered, and ``watchdog`` ends a trial that hangs.

A *store* is a database or a file whose final contents are compared. A *symptom* is one difference
from the first trial, and a *finding* is a reported problem. The *path* of an attempt is the
sequence of its effects, with their lines. In a *direct call*, the test calls a step or a task
without a node. In an *overlap*, an attempt pauses before a write while its retry overtakes it.

**Why no simulator is involved.** The user needs to know whether a step can be cut short and run
again, and an ordinary test already supplies the input, the signals, the mock servers and a clean
database. A separate command would have to snapshot and restore databases.

**Dead attempts.** The engine has one hook for the crash test, ``cluster/attempts/step_probe.py``. A
dead attempt ends like one that lost its worker, so it does not count towards the retry limit, and
its hooks, heartbeats and checkpoints behave as after a real crash. Its sibling steps keep running.

**Locks.** A lock that a real crash would free is freed when the attempt dies. Locks in Redis
or a cache stay, because a retry must cope with them. They expire early only if the retry waits for
them, or if the task's next call comes much later. They are removed after the trial.

**Special cases.**

- Steps without observed effects are first crashed together in one trial. They are crashed one by
  one only if that trial fails.
- Async steps get no overlap, because pausing one inside a synchronous database driver would block
  its event loop.
"""
