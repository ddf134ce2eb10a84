"""``run_tasks_at_once``: executes tasks inside ``enqueue``, for tests without a node."""

import asyncio
import decimal
import inspect
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import Context
from functools import partial
from typing import Any, Final, NoReturn, cast

import attrs
import sniffio

from flowactor.client.connection.system import SystemEntropy
from flowactor.client.handle import WorkflowHandle
from flowactor.client.in_steps import is_in_event_loop
from flowactor.errors import NotFound, WorkflowMisuse
from flowactor.extending import decode_value, encode_value
from flowactor.identity import TASK_TYPE
from flowactor.sync.handle import WorkflowHandle as BlockingHandle
from flowactor.tasks.clusters import in_thread
from flowactor.tasks.submitting import RUNNERS, Submission
from flowactor.tasks.waiting import refuse_wait_in_task
from flowactor.testing.step_attempts import step_attempt
from flowactor.workflow import Span
from flowactor.workflow.contexts import CONTEXT, in_context
from flowactor.workflow.outboxes import call_after_commit
from flowactor.workflow.steps.calls import step_context, step_info
from flowactor.workflow.steps.hooks import Invocation, await_in_hooks, call_in_hooks

_INVOCATION: Final = Invocation("step", TASK_TYPE)


@contextmanager
def run_tasks_at_once(*, resources: object = None) -> Iterator[None]:
    """Execute each task of ``@app.task`` inside its ``enqueue``, without a node. In pytest, the
    fixture ``flowactor_tasks_at_once`` opens such a block.

    A task gets one attempt, and ``enqueue`` raises its error. Delays, queues and time limits are
    ignored. As on a node, the task gets copies of its arguments, runs inside the app's hooks, and
    does not see the context variables of its caller, such as Flask's ``request``. A task with a
    session runs when the transaction commits, and not at all if it is rolled back.

    Args:
        resources: what the ``lifespan`` of the app would yield.
    """
    runner = _AtOnce(resources)
    RUNNERS.append(runner)
    try:
        yield
    finally:
        RUNNERS.remove(runner)


class _AtOnce:
    """Implements ``Runner``."""

    def __init__(self, resources: object) -> None:
        self._resources: Final = resources

    def submit(self, submission: Submission) -> BlockingHandle[Any]:
        execution = _Execution(submission, self._resources)
        if not execution.defer():
            execution.run()
        return _BlockingResult(execution)

    async def asubmit(self, submission: Submission) -> WorkflowHandle[Any]:
        execution = _Execution(submission, self._resources)
        if not execution.defer():
            await execution.arun()
        return _Result(execution)


class _Execution:
    """One call of a task."""

    def __init__(self, submission: Submission, resources: object) -> None:
        self.id: Final = SystemEntropy().token_hex(16)
        self._submission: Final = submission
        self._task: Final = submission.task
        self._resources: Final = resources
        self._context: Final = CONTEXT.get()
        self._variables: Final = Context()
        self._variables.run(decimal.setcontext, decimal.getcontext().copy())
        self._result: bytes | None = None

    def defer(self) -> bool:
        """If the task has a session, leave it to the commit, and return True."""
        submission = self._submission
        if submission.session is not None:
            call_after_commit(submission.app.steps, submission.session, self.run, self.arun)
        return submission.session is not None

    def run(self) -> None:
        """Execute the task in this thread, unless it may need an event loop of its own."""
        if is_in_event_loop():
            with ThreadPoolExecutor(1, "flowactor-task") as pool:
                pool.submit(self._variables.run, self._call).result()
        else:
            self._variables.run(self._call)

    async def arun(self) -> None:
        """An async task uses the caller's asyncio loop, to which the test's clients are bound."""
        is_async = inspect.iscoroutinefunction(self._task.function)
        if is_async and sniffio.current_async_library() == "asyncio":
            await asyncio.create_task(self._await(), context=self._variables)
        else:
            await in_thread(partial(self._variables.run, self._call))

    def result(self) -> Any:
        if self._result is None:
            raise NotFound(f"the task {self._task.name} has not run: commit its session first")
        return decode_value(self._result, self._task.arguments.returns)

    def _call(self) -> None:
        def body() -> object:
            returned = self._bound()()
            return asyncio.run(returned) if inspect.iscoroutine(returned) else returned

        with self._attempt():
            self._keep(call_in_hooks(self._submission.app.around, _INVOCATION, body))

    async def _await(self) -> None:
        with self._attempt():
            hooks = self._submission.app.around
            self._keep(await await_in_hooks(hooks, _INVOCATION, self._bound()))

    def _bound(self) -> Callable[[], Any]:
        args, kwargs = self._task.arguments.decode(self._submission.arguments)
        return partial(self._task.function, *args, **kwargs)

    def _keep(self, value: object) -> None:
        where = f"result of task {self._task.name}"
        self._result = encode_value(value, self._task.arguments.returns, where)

    @contextmanager
    def _attempt(self) -> Iterator[None]:
        attempt = step_attempt(idempotency_key=self.id, resources=self._resources)
        with attempt, in_context(self._context):
            info = attrs.evolve(step_info(), task=self._task.name)
            with step_context(info):
                yield


class _NoRun:
    """Stands in for the sender of a handle."""

    def __getattr__(self, name: str) -> NoReturn:
        raise WorkflowMisuse(
            "a task that is executed at once has no run, so its handle only has result(). For the"
            " other methods, use the fixture flowactor_client"
        )


class _BlockingResult(BlockingHandle[Any]):
    def __init__(self, execution: _Execution) -> None:
        super().__init__(cast("Any", _NoRun()), execution.id, "", Any)
        self._execution: Final = execution

    def result(self, timeout: Span | None = None) -> Any:
        refuse_wait_in_task(timeout)
        return self._execution.result()


class _Result(WorkflowHandle[Any]):
    def __init__(self, execution: _Execution) -> None:
        super().__init__(cast("Any", _NoRun()), execution.id, "", Any)
        self._execution: Final = execution

    async def result(self, timeout: Span | None = None) -> Any:
        refuse_wait_in_task(timeout)
        return self._execution.result()
