"""Messages between runs: each is handled once, and in order within its lane.

A *lane* is all that one run sends to one workflow id. ``docs/internals/packages/messages.md`` has
the protocol.

**Why.** Messages must be handled once and in order, however long a group is unavailable. A step
that used a client could take effect twice after its session expired, and could not end the children
of a terminated run. Two-phase commit would let one failed group block others. Placing children in
their parent's group would break routing by workflow id.

**Costs.** A message between groups takes two extra log entries. The arguments of a message that is
sent by name are not validated before it is recorded.
"""
