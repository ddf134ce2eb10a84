"""``FailedRun``: the argument of an app's failure handler."""

from attrs import field, frozen

from flowactor.codec.payloads.context_envelope import context_of
from flowactor.machine.events import Alert
from flowactor.machine.replies import RunStatus
from flowactor.workflow.engine.errors.failures import message_of


@frozen
class FailedRun:
    """A run that has failed, timed out or been parked, or whose step keeps failing. The workflow
    that you pass as ``App(on_failure=)`` gets it as its argument.

    Attributes:
        version: the version of the run's workflow, or 0 for a keyed actor.
        status: ``FAILED``, ``TIMED_OUT`` or ``PARKED``, or ``RUNNING`` if a step keeps failing. An
            open run may have continued since.
        reason: the message of the error, or the reason why the run timed out or was parked.
        error_type: the error's class, such as ``builtins.ValueError``. Empty unless the run or the
            step failed.
        context: the context in which the run was started. The handler runs in it too.
        parent_id: the workflow id of the run's parent, or an empty string if it has none.
            Scheduled and debounced runs have none.
        step: the name of the step that keeps failing, or an empty string.
        task: the import path of the run's task, or an empty string.
    """

    workflow_id: str
    run_id: str
    workflow_type: str
    version: int
    status: RunStatus
    reason: str = ""
    error_type: str = ""
    context: dict[str, str] = field(factory=dict, hash=False)
    parent_id: str = ""
    step: str = ""
    task: str = ""


def failed_run(alert: Alert) -> FailedRun:
    """Convert the state machine's record of a failure, whose values must already be decrypted."""
    failure = alert.failure
    return FailedRun(
        alert.workflow_id,
        alert.run_id,
        alert.workflow_type,
        alert.version,
        alert.status,
        alert.reason if failure is None else message_of(failure),
        "" if failure is None else failure.error_type,
        dict(sorted(context_of(alert.context).items())),
        alert.parent_id,
        alert.step,
        alert.task,
    )
