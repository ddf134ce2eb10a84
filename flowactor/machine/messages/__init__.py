"""Messages between runs: each is handled once, and in order within its lane.

Child starts, signals, updates, cancellations
and results are all messages (``kinds``), and take this path::

    sender's group   Advance   Send gets the run's next number
                               target served here, nothing of the lane waits: handled in this entry
                               otherwise: a row of the outbox
    target's group   Deliver   handles what is above the lane's last number, and keeps the answers
    sender's group   Settle    each answer goes into its row and into the sender's inbox
    target's group   Deliver   with a higher floor: drops the answers below it
    sender's group   Settle    deletes the rows below the floor

The *floor* is the lowest message number that the sender has no answer for. The last two steps
travel with later messages, or with the next tick. ``cluster.runs.message_delivery`` runs the
rounds. Sending is not recorded, so a new leader sends every unanswered message again.

- *Migration.* Outbox rows migrate with the sender's slot, and lanes with the target's slot. Frozen
  rows do not change. Their timestamps are reset in the new group, which has a different clock.
- *Backpressure.* Only signals and updates need room in an inbox. They wait for it, and the rest of
  the lane waits behind them. After a minute the answer is ``Overloaded``.
- *Levels.* A new group accepts messages and migrated rows once it has level 4. In an older cluster,
  a run that sends a message is parked until the level rises.

**Why.** Messages must be handled once and in order, however long a group is unavailable. A step
that used a client could take effect twice after its session expired, and could not end the children
of a terminated run. Two-phase commit would let one failed group block others. Placing children in
their parent's group would break routing by workflow id.

**Costs.** A message between groups takes two extra log entries. The arguments of a child or an
update that is given by name are not validated before they are recorded.
"""
