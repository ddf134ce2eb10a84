"""Checkers of the invariants. They observe the cluster from outside and keep their own records.

``checkers`` connects them to a simulation. A checker raises ``CheckFailed`` with the number of the
violated invariant, which ``docs/internals/packages/simulation.md`` lists.
"""
