"""The stored names of flowactor's own classes that have moved to another module.

A value without a type hint is stored with the module and name of its class. Programs pass our
classes around like any other value, for example ``await audit(fa.workflow_info())``. Histories and
older nodes know such a class by the name under which it was released, so it is still written under
that name. Add a row when you move a class that the public API can return.
"""

from typing import Final

_MOVES: Final = (
    ("flowactor.client.versions", "flowactor.client.variable_values", ("Versioned",)),
    (
        "flowactor.cluster.protocol.repair",
        "flowactor.cluster.protocol.repair_views",
        ("RepairView",),
    ),
    ("flowactor.cluster.user_code.watch", "flowactor.cluster.user_code.watchdog", ("CodeLimits",)),
    ("flowactor.machine.filing", "flowactor.machine.retention.attributes", ("Filing", "Keep")),
    ("flowactor.ext.sqlalchemy", "flowactor.ext.sqlalchemy.database", ("Database",)),
    (
        "flowactor.machine.fork_plan",
        "flowactor.machine.forks.plan",
        ("ForkPlan", "ForkedFrom", "KeptActivation"),
    ),
    ("flowactor.machine.imports", "flowactor.machine.forks.imported", ("RunDetails",)),
    (
        "flowactor.machine.message_kinds",
        "flowactor.machine.messages.kinds",
        (
            "Admit",
            "AwaitEnd",
            "ParentClose",
            "Postpone",
            "SendCancel",
            "SendReply",
            "SendSignal",
            "SendTerminate",
            "SendUpdate",
            "StartChild",
            "TellQueue",
            "Wanted",
        ),
    ),
    (
        "flowactor.machine.migration_operations",
        "flowactor.machine.migration.operations",
        ("CopyProgress", "ImportRows"),
    ),
    ("flowactor.machine.slot_migration", "flowactor.machine.migration.moves", ("MigrationPhase",)),
    (
        "flowactor.machine.slots",
        "flowactor.machine.migration.slots",
        ("SlotPlacement", "SlotState"),
    ),
    (
        "flowactor.observability.events",
        "flowactor.observability.connection_events",
        ("CertificateChanged", "CertificateProblem", "ConnectionRefused", "RequestFailed"),
    ),
    ("flowactor.placement.state", "flowactor.placement.terms", ("MovePhase", "Pin")),
    (
        "flowactor.workflow.command_matching",
        "flowactor.workflow.engine.command_matching",
        ("Mismatch",),
    ),
    ("flowactor.workflow.filing", "flowactor.workflow.attributes", ("Retention",)),
    ("flowactor.workflow.replay", "flowactor.workflow.engine.replay", ("Activated",)),
    ("flowactor.workflow.scheduler", "flowactor.workflow.engine.scheduler", ("RunInfo",)),
)
"""The released module, the current module, and the classes."""

STORED_NAMES: Final = {
    f"{current}.{name}": f"{released}.{name}"
    for released, current, names in _MOVES
    for name in names
}
"""The stored name of each moved class, by its current name."""
CURRENT_NAMES: Final = {stored: current for current, stored in STORED_NAMES.items()}
