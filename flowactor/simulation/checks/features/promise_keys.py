"""Checks that the token of a promise cannot be computed without the cluster's secret (I64).

The checker acts as a reader who has the workflow's code and knows all events of a run. It runs the
activation that has created the run's first promise, and must arrive at another key.
"""

from collections.abc import Iterable, Sequence
from contextlib import closing

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.codec import records
from flowactor.levels import SECRET_PROMISES
from flowactor.machine import RunSummary
from flowactor.machine.commands import Command, CreatePromise
from flowactor.machine.rows.history import kept_rows
from flowactor.simulation.checks.features.answers import Observed, ObservedResolve
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.sealing import ClusterKeys
from flowactor.workflow import Activated, App, RunInfo, WorkflowDefinition, activations, replay


def check_promise_keys(
    app: App, calls: Iterable[Observed], group: ExecutionGroup, keys: ClusterKeys
) -> None:
    """Check the runs of this group whose promises a client has answered.

    Raises:
        CheckFailed: I64.
    """
    group.hand_over_rows()  # so that the scans see pending changes
    for workflow_id in sorted({call.act.id for call in calls if isinstance(call, ObservedResolve)}):
        run = group.machine.find(workflow_id, "")
        if run is None or group.machine.elsewhere(workflow_id) is not None:
            continue
        definition = app.find(run.workflow_type, run.version)
        rows = kept_rows(group.state, run.run_id)
        history = list(activations(keys.opened(records.decode(row[-1])) for row in rows))
        if definition is not None and (computed := _computable_keys(definition, run, history)):
            problem = f"run {workflow_id!r}: a reader can compute the promise's key {min(computed)}"
            raise CheckFailed("I64", problem, [run.run_id])


def _computable_keys(
    definition: WorkflowDefinition, run: RunSummary, history: Sequence[Activated]
) -> set[str]:
    """Repeat the first activation with promises, and return the keys that come out the same."""
    position = next((n for n, each in enumerate(history) if _keys_in(each.commands)), None)
    if position is None:
        return set()
    recorded = history[position]
    info = RunInfo(run.workflow_id, run.run_id, run.workflow_type, run.version, run.started_ns)
    with closing(replay(definition, info, history[:position])) as interpreter:
        repeated = interpreter.activate(recorded.now_ns, recorded.events, recorded.last_turn)
        if interpreter.level < SECRET_PROMISES:
            return set()
    return _keys_in(repeated.commands) & _keys_in(recorded.commands)


def _keys_in(commands: Iterable[Command]) -> set[str]:
    return {command.key for command in commands if isinstance(command, CreatePromise)}
