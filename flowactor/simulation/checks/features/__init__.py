"""Checkers of individual features, such as actors, queues, schedules and workers.

They read a group's state machine and its stored rows, and raise ``CheckFailed`` with the number of
a violated invariant. The last column of a row is its encoded record. ``machine.find("", run_id)``
looks a run up by its run id alone.
"""
