"""Lets flowactor's own classes keep their stored names when they move to another module.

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
        "flowactor.protocol.repair_views",
        ("RepairView",),
    ),
    ("flowactor.cluster.user_code.watch", "flowactor.cluster.user_code.watchdog", ("CodeLimits",)),
    ("flowactor.machine.filing", "flowactor.machine.retention.attributes", ("Filing", "Keep")),
    ("flowactor.ext.pydantic_ai", "flowactor.ext.pydantic_ai.durable", ("Durable", "_Backend")),
    (
        "flowactor.ext.pydantic_ai",
        "flowactor.ext.pydantic_ai.interfaces",
        ("AgentWorkflow", "Approval", "ChatWorkflow", "TurnStopped"),
    ),
    ("flowactor.ext.pydantic_ai", "flowactor.ext.pydantic_ai.streaming", ("Text",)),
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
    ("flowactor.client.scheduled_backups", "flowactor.client.backups.scheduled", ("Backups",)),
    (
        "flowactor.cluster.protocol.calls",
        "flowactor.protocol.calls",
        (
            "ActorRowsPage",
            "CallsView",
            "FailedMessage",
            "HeartbeatView",
            "PromiseView",
            "StreamPage",
            "StreamView",
            "UpdateState",
            "UpdateView",
        ),
    ),
    (
        "flowactor.cluster.protocol.family",
        "flowactor.protocol.family",
        ("ChildView", "FamilyView", "MessageView"),
    ),
    ("flowactor.cluster.protocol.findings", "flowactor.protocol.findings", ("Cause", "Finding")),
    (
        "flowactor.cluster.protocol.inspection",
        "flowactor.protocol.inspection",
        ("HostView", "Hosts", "RunLogs"),
    ),
    ("flowactor.cluster.protocol.inspection", "flowactor.machine.failures", ("LogLine",)),
    (
        "flowactor.cluster.protocol.key_views",
        "flowactor.protocol.key_views",
        ("KeysView", "NodeKeys"),
    ),
    ("flowactor.cluster.protocol.node_checks", "flowactor.protocol.node_checks", ("NodeCheck",)),
    ("flowactor.cluster.protocol.problems", "flowactor.protocol.problems", ("Problem",)),
    (
        "flowactor.cluster.protocol.requests",
        "flowactor.protocol.requests",
        (
            "Ended",
            "EventPage",
            "EventPlace",
            "EventView",
            "FollowedEvents",
            "HistoryPart",
            "MoveProgress",
            "PayloadAnswer",
            "SessionOpened",
            "VariableView",
        ),
    ),
    (
        "flowactor.cluster.protocol.run_views",
        "flowactor.protocol.run_views",
        ("RunPage", "RunView", "SelectedRuns", "StepView"),
    ),
    ("flowactor.cluster.protocol.selection", "flowactor.protocol.selection", ("VersionCount",)),
    (
        "flowactor.cluster.protocol.statistics",
        "flowactor.protocol.statistics",
        ("ErrorCount", "RunStatistics", "TypeStatistics"),
    ),
    (
        "flowactor.cluster.protocol.views",
        "flowactor.protocol.views",
        ("ClusterView", "GroupView", "MoveView", "NodeView", "PlacementView", "ReplicasView"),
    ),
    (
        "flowactor.cluster.protocol.worker_views",
        "flowactor.protocol.worker_views",
        ("LabelView", "WorkerView", "WorkersView"),
    ),
    ("flowactor.workflow.handles", "flowactor.workflow.messaging.handles", ("RunHandle",)),
    ("flowactor.workflow.hooks", "flowactor.workflow.steps.hooks", ("Invocation",)),
    ("flowactor.workflow.promises", "flowactor.workflow.messaging.promises", ("Promise",)),
    ("flowactor.workflow.step_calls", "flowactor.workflow.steps.calls", ("StepCall", "StepInfo")),
    (
        "flowactor.workflow.steps",
        "flowactor.workflow.steps.definition",
        ("PlainStep", "RetryPolicy", "Step"),
    ),
    ("flowactor.workflow.streams", "flowactor.workflow.messaging.streams", ("Stream",)),
    ("flowactor.codec.payload_types", "flowactor.codec.payloads.types", ("TypeMismatch",)),
    ("flowactor.machine.traces", "flowactor.machine.execution.traces", ("TraceContext",)),
    (
        "flowactor.workflow.engine.earlier_calls",
        "flowactor.workflow.engine.retries.earlier_calls",
        ("UndecidedCall",),
    ),
    (
        "flowactor.workflow.engine.library_errors",
        "flowactor.workflow.engine.errors.library_errors",
        ("NotStored",),
    ),
    (
        "flowactor.workflow.engine.shown_parts",
        "flowactor.workflow.engine.errors.shown_parts",
        ("ShownValue",),
    ),
)
"""The released module, the current module, and the classes."""

STORED_NAMES: Final = {
    f"{current}.{name}": f"{released}.{name}"
    for released, current, names in _MOVES
    for name in names
}
"""The stored name of each moved class, by its current name."""
CURRENT_NAMES: Final = {stored: current for current, stored in STORED_NAMES.items()}
