"""Lets the retry of a failed run reuse the work that the run had finished.

Further attempts of a single step are a different subject: see ``machine.execution.steps``.

- ``retry_state`` holds the objects of the modules below for one run.
- ``error_sources`` and ``cleanups`` record, when a run fails, where its retry has to begin.
- ``call_matching`` has the rule by which a retry recognizes its origin's calls. ``item_values``,
  ``batch_calls`` and ``call_roles`` describe the calls for that rule.
- ``earlier_calls`` applies the rule while the code runs. ``calls_by_arguments`` is the simpler rule
  that compares only arguments.
- ``cautions`` asks first if the failed run may have undone some of its work.
- ``retry_questions`` asks an operator about a doubtful call.
- ``kept_keys`` accounts for the calls whose outcome is unknown, and ``kept_arguments`` ensures that
  a kept idempotency key has its old arguments.

Suppose that a payroll pays and then mails Ann, Bob and Cid, and that paying Bob has failed.

- An *item* is one unit of the workflow's work, here a person.
- The *values* of a call are the strings and numbers by which it may name its item.
- A *repair* is the stretch in which a task makes the calls that the error had skipped, such as the
  mail to Bob.
- A *rival* of a new call is a finished call that it may stand for, and whose work it would then do
  twice. A *doubt* arises if the rule cannot tell.
"""
