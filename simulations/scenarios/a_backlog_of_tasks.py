"""A backlog of tasks of two kinds drains, while nodes crash and an operator intervenes.

The tasks run in the real workflow of all tasks. Some fail once, and some return an object. One
has an argument that this code lacks, so it is parked until the operator terminates it.

Protects: a task that begins by a pattern has the history that its interpreter would have written.
"""

from dataclasses import dataclass
from typing import Annotated, Any, Final

import trio

import flowactor as fa
from flowactor.extending import JSON_LIKE
from flowactor.identity import TASK_TYPE
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Cancel, Pause, Resume, Scenario, Start, Terminate
from flowactor.tasks.jobs import Job, ReturnValue
from flowactor.tasks.options import TaskOptions
from flowactor.tasks.sources import BoundJob
from flowactor.tasks.workflow import task_workflow
from simulations.scenario_test import ScenarioTest

QUEUE: Final = fa.Queue("tasks", concurrency=3)
OPTIONS: Final = {
    "shop.send": TaskOptions(retry=fa.RetryPolicy(maximum_attempts=3)),
    "shop.report": TaskOptions(retry=fa.RetryPolicy(initial_interval=2), start_to_close=30),
}
TASKS: Final = 40
FROM_NEWER_CODE: Final = 10


@dataclass
class Receipt:
    number: int


async def perform(job: Annotated[Job, JSON_LIKE]) -> ReturnValue:
    number = job.args[0]
    await trio.sleep(0.6)
    if number % 7 == 3 and fa.step_info().attempt == 1:
        raise ConnectionError("the partner is down")
    return Receipt(number) if number % 5 == 4 else {"sent": number, "at": 0.5}


class _Bound(BoundJob):
    def call(self) -> object:
        raise AssertionError("a simulated step does not call its task")

    def storable(self, returned: object) -> object:
        return returned

    def form(self) -> str:
        return repr(sorted(self.job.kwargs))


class _Host:
    """Has async steps, so that they take virtual time."""

    body: Any = staticmethod(perform)

    def bind(self, job: Job, *, checks_arguments: bool) -> BoundJob:  # noqa: ARG002
        if "language" in job.kwargs:
            raise LookupError(f"{job.task} has no parameter 'language'")
        return _Bound(job, perform, OPTIONS[job.task])

    def form_of(self, job: Job) -> str:
        return _Bound(job, perform, OPTIONS[job.task]).form()

    def scheduled_job(self, job: Job, workflow_id: str) -> None:  # noqa: ARG002
        return None

    def loaded(self, job: Job) -> object:
        return OPTIONS[job.task]

    def may_use_processes(self) -> bool:
        return False

    def has_queue(self, name: str) -> bool:
        return name == QUEUE.name


def _start(number: int) -> Start:
    newer = {"language": "de"} if number == FROM_NEWER_CODE else {}
    job = {
        "task": "shop.send" if number % 3 else "shop.report",
        "args": [number],
        "kwargs": {"to": "ann", "copies": 1.5, **newer},
        "backend": "default",
        "queue": QUEUE.name,
        "priority": 0,
        "run_after": None,
        "enqueued_at": "2030-01-01T00:00:00+00:00",
    }
    return Start(3.0 + number / 20, TASK_TYPE, f"task-{number}", (job,), queue=QUEUE.name)


WORKFLOW: Final[Any] = task_workflow(_Host())
STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([WORKFLOW], queues=[QUEUE]),
        nodes=3,
        acts=(
            *map(_start, range(TASKS)),
            *(Pause(5.8, f"task-{number}") for number in (12, 13, 14)),
            *(Cancel(6.4, f"task-{number}") for number in (13, 16, 17, 30)),
            *(Resume(7.0, f"task-{number}") for number in (12, 13, 14)),
            Terminate(14.0, f"task-{FROM_NEWER_CODE}"),
        ),
        faults=(Crash(1, 7.5, 9.5), Crash(2, 11.0, 11.5)),
        seconds=40.0,
    ),
    coverage=("task began by a pattern",),
)
