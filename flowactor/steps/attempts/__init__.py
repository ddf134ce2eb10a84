"""How the code that runs a body reports the end of an attempt.

A runner never decides whether an attempt counts or runs again; ``machine.attempts`` does. It only
says what has happened, with a failure that carries a ``Reason``:

- ``endings`` builds such failures.
- ``collector`` receives the outcomes of all runners of a node or worker. It finds the failures that
  a stop has caused, by the evidence in ``stop_evidence``.
- ``gate`` holds back a body that must not be repeated, until the log has its start.
- ``old_reports`` translates reasons for the nodes and workers of the previous release.
"""
