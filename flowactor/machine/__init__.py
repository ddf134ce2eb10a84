"""The replicated state machine of an execution group: pure, synchronous, the same on every node.

Raft orders log entries, and ``Machine.apply`` defines their effect. A log entry is a ``Batch``: the
leader's timestamp and a list of operations. Client operations are answered through sessions.
Internal operations carry the state they were based on, and are refused if that state is stale.

The modules at the top are the machine itself and the records that enter and leave it:

- ``machine``, ``live_state``, ``level``: the entry point, the state in memory, and the level.
- ``entries``, ``operations``, ``start_policy``: a log entry and what it can contain.
- ``events``, ``commands``, ``failures``: the input and the output of workflow code.
- ``replies``, ``state``, ``notices``, ``history``: the output for clients, readers, the node's
  tasks and replay.

The rules are in one package for each subject:

- ``requests``, ``clients``: what clients ask for, and their sessions and variables.
- ``execution``, ``runs``: how an open run makes progress, and the parts of its state.
- ``owners``: which node executes each run.
- ``actors``, ``alerts``, ``dormancy``, ``forks``, ``interaction``, ``messages``, ``migration``,
  ``queues``, ``retention``: one feature each, with its rules and its tables.
- ``values``: how users' values in records are found, sealed, shared and compared.
- ``rows``: how tables are declared, read and written.

How to use a machine:

1. Create it from the last stored rows. It loads the open runs that are not dormant.
2. Apply committed entries in log order, each once, starting after the last one that the rows
   contain.
3. Between two applies, pass ``take_writes`` to the store together with the applied index. From then
   on the row reader must return these rows, whether or not they are on disk.
4. When the leader's clock passes ``next_due_ns``, propose a batch, even if it is empty.
5. Treat notices as hints. The machine's state, read by position, is authoritative.
6. When a configuration is applied, call ``configured`` at its place in the log with the nodes that
   may own runs. For a joint configuration, these are the new voters.
7. After making a read linearizable and before answering it, call ``elsewhere``: another group may
   have to answer. ``find`` and ``variable`` also return data of frozen slots.
8. To move slots, follow ``migration.operations``: apply ``page(move, progress)`` of the source at
   the target, with the target's own progress, until it is complete. Decide only once whether a move
   is activated or released.
"""

from typing import TYPE_CHECKING

from flowactor._support.lazy_names import import_on_first_use

if TYPE_CHECKING:
    from flowactor.machine.machine import Machine
    from flowactor.machine.migration.moves import MigrationPhase, SlotMigration
    from flowactor.machine.migration.slots import ALL_SLOTS, SlotPlacement, SlotState
    from flowactor.machine.notices import (
        Advanced,
        Applied,
        InboxGrew,
        MoveWentOn,
        NodeAnnounced,
        Notice,
        OperationRefused,
        OwnerChanged,
        RunArrived,
        RunClosed,
        RunLeft,
        RunOpened,
        RunParked,
        RunResumed,
        SlotsLeft,
        StepsDue,
        VariableChanged,
    )
    from flowactor.machine.rows.all_tables import TABLES
    from flowactor.machine.state import (
        Parking,
        PendingStep,
        RegisteredNode,
        RunState,
        RunSummary,
        StepState,
        VariableState,
    )
else:
    import_on_first_use()

__all__ = [
    "ALL_SLOTS",
    "TABLES",
    "Advanced",
    "Applied",
    "InboxGrew",
    "Machine",
    "MigrationPhase",
    "MoveWentOn",
    "NodeAnnounced",
    "Notice",
    "OperationRefused",
    "OwnerChanged",
    "Parking",
    "PendingStep",
    "RegisteredNode",
    "RunArrived",
    "RunClosed",
    "RunLeft",
    "RunOpened",
    "RunParked",
    "RunResumed",
    "RunState",
    "RunSummary",
    "SlotMigration",
    "SlotPlacement",
    "SlotState",
    "SlotsLeft",
    "StepState",
    "StepsDue",
    "VariableChanged",
    "VariableState",
]
