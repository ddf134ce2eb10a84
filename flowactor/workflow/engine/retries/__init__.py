"""Lets the retry of a failed run reuse the work that the run had finished.

A *retry* here is a fork that repairs a failed run, which is its *origin*. Further attempts of a
single step are a different subject: see ``machine.execution.steps``.

- ``error_sources`` and ``cleanups`` record, when a run fails, where its retry has to begin.
- ``call_matching`` has the rule by which a retry recognizes its origin's calls. ``item_values``,
  ``batch_calls`` and ``call_roles`` describe the calls for that rule.
- ``earlier_calls`` applies the rule while the code runs. ``calls_by_arguments`` is the simpler rule
  that compares only arguments.
- ``retry_questions`` asks an operator about a doubtful call.
- ``kept_arguments`` guards the idempotency keys that a retry keeps.
"""
