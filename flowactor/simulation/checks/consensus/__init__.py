"""Checkers of Raft: safety, leadership and flow control.

Each checker watches the events and effects of every step of the Raft cores, keeps its own records,
and raises ``CheckFailed`` with the number of a violated invariant.
"""
