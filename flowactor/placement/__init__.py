"""The management group: the current and the desired layout of the cluster. Pure.

Group 0 agrees on nodes, execution groups and the slot table, never on runs. ``ManagementMachine``
is its state machine, driven in the same way as ``flowactor.machine.Machine`` (see there). The
planner runs at the end of each entry that changed something, so the state always matches the plan.
The reconciler returns the steps that bring the running cluster to that state.

- ``state``, ``settings``: the replicated state, and what an operator may set.
- ``operations``, ``replies``, ``notices``: the contents of a log entry, its answers, and what an
  apply reports to its node.
- ``nodes``, ``groups``, ``slots``: the rules for each; ``layout``: which nodes belong to which
  groups; ``planner``: the same below level 8, and with sizes that an operator has chosen.
- ``newcomers``: the wait of a new machine; ``node_records``: how departed nodes leave memory.
- ``tolerance``: how many machines and which zones the cluster can lose.
- ``voter_selection``: the voters of group 0, and the next step from one membership to another.
- ``reconciler``: the next steps of a node, and of the leader of a group.
- ``tables``: the rows, for the store and for SQL queries.

The topology has each group's desired members, and the group's leader *reports* the actual ones. A
*seat* is a node's membership in a group, and a node's *load* is the number of its seats in active
groups. Draining a group moves all its hash slots away, so that it can end. A machine is identified
by the node id of its first process.

The reconciler's loop, on each node, at each notice and each tick:

1. ``steps_for_node``: open and close replicas.
2. For each group that the node leads, once it has applied an entry of its own term: collect a
   ``LocalGroup``, call ``steps_for_group_leader`` (``steps_for_management_leader`` for group 0) and
   carry out the result. The steps of one result are independent, and each may be lost.
3. Until the node's own entry in ``topology.nodes`` shows it as a member with this incarnation,
   propose ``AnnounceMember`` with the number of announcements recorded there.
"""
