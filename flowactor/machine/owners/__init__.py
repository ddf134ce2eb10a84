"""Tracks the nodes of a group, and decides which of them executes each run.

- ``nodes``, ``load`` and ``full_disks`` record each node's code, busy runs and disk space.
- ``ownership`` assigns runs to nodes, and ``handover`` moves a run between two of its steps.
"""
