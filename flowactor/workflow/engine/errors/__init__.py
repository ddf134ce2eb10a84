"""Stores exceptions, so that a replay or another process can raise them again.

A *failure* is an exception in its stored form (``machine.failures``).

- ``failures`` converts between the two. Start there.
- ``failure_fields``, ``nested_errors``, ``library_errors`` and ``shown_parts`` preserve the fields
  and the message of an exception, and ``tracebacks`` preserves its traceback.
- ``error_arguments`` lets workflow code pass an exception to a step.
"""
