"""``record_tasks``: collects enqueued tasks in a list, for tests in which they must not run."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, NoReturn, cast

from flowactor._support.lazy_annotations import read_signature
from flowactor.client.connection.system import SystemEntropy
from flowactor.client.handle import WorkflowHandle
from flowactor.errors import WorkflowMisuse
from flowactor.sync.handle import WorkflowHandle as BlockingHandle
from flowactor.tasks.submitting import RUNNERS, Submission
from flowactor.tasks.task import Task
from flowactor.workflow.outboxes import call_after_commit

RecordedTasks = list[tuple[Task[..., Any], dict[str, Any]]]


@contextmanager
def record_tasks() -> Iterator[RecordedTasks]:
    """Let ``enqueue`` append to the yielded list, instead of running the task of ``@app.task``. In
    pytest, the fixture ``flowactor_recorded_tasks`` opens such a block.

    Each item is a pair of the task and a dict with copies of the given arguments, by the names of
    their parameters. A task with a session is appended when the transaction commits.
    """
    recorder = _Recorder()
    RUNNERS.append(recorder)
    try:
        yield recorder.recorded
    finally:
        RUNNERS.remove(recorder)


class _Recorder:
    """Implements ``Runner``."""

    def __init__(self) -> None:
        self.recorded: Final[RecordedTasks] = []

    def submit(self, submission: Submission) -> BlockingHandle[Any]:
        self._record(submission)
        return BlockingHandle(cast("Any", _NoRun()), SystemEntropy().token_hex(16), "", Any)

    async def asubmit(self, submission: Submission) -> WorkflowHandle[Any]:
        self._record(submission)
        return WorkflowHandle(cast("Any", _NoRun()), SystemEntropy().token_hex(16), "", Any)

    def _record(self, submission: Submission) -> None:
        # ``submission.task`` may be a copy that ``using`` has made.
        task = cast("Any", submission.app).tasks[submission.task.name]
        args, kwargs = submission.task.arguments.decode(submission.arguments)
        arguments = read_signature(submission.task.function).bind(*args, **kwargs).arguments

        def append() -> None:
            self.recorded.append((task, dict(arguments)))

        async def append_async() -> None:
            append()

        if submission.session is None:
            append()
        else:
            call_after_commit(submission.app.steps, submission.session, append, append_async)


class _NoRun:
    """Stands in for the sender of a handle."""

    def __getattr__(self, name: str) -> NoReturn:
        raise WorkflowMisuse(
            "a recorded task does not run, so its handle only has an id. For its result, use the"
            " fixture flowactor_tasks_at_once or flowactor_client"
        )
