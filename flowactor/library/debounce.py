"""The actor behind ``Client.debounce``: one delayed run for many calls."""

from dataclasses import dataclass, field
from urllib.parse import unquote

from flowactor.errors import InvalidInput
from flowactor.identity import DEBOUNCE_TYPE
from flowactor.levels import TASK_DEBOUNCES
from flowactor.workflow import (
    Call,
    actor,
    built_in,
    has_level,
    postpone,
    start_child,
    time_ns,
    update,
    uuid4,
)


@actor(name=DEBOUNCE_TYPE, idle=5)
@dataclass
class DebounceActor:
    """The actor that debounces the starts of one workflow id.

    Its key is ``TYPE/ID``. It starts only that type, because rights are checked by the key. The
    state machine deletes it once its runs have ended (``machine.actors.lifecycle``).

    Attributes:
        last: workflow id and run id of the latest run.
        since_ns: when the first call for that run came.
        tasks: takes the place of both for tasks, which all have the same workflow type. It
            has the three values for the path of each task.
    """

    key: str
    last: tuple[str, str] | None = None
    since_ns: int = 0
    tasks: dict[str, tuple[str, str, int]] = field(default_factory=dict)

    @update
    async def call(self, start: bytes, quiet: float, at_latest: float | None) -> tuple[str, str]:
        """Return the run that will have these arguments, or later ones."""
        # ``start`` is the encoded call. Its run begins after ``quiet`` seconds without another
        # call, but at most ``at_latest`` seconds after the first call.
        call = Call.from_bytes(start)
        workflow_type, _, name = self.key.partition("/")
        if call.name != unquote(workflow_type):
            raise InvalidInput(f"{self.key} cannot start {call.name}")
        task = call.task if has_level(TASK_DEBOUNCES) else ""
        latest = self.tasks.get(task) if task else self.last and (*self.last, self.since_ns)
        longest = float("inf") if at_latest is None else at_latest
        if latest:
            workflow_id, run_id, since_ns = latest
            left = longest - (time_ns() - since_ns) / 1e9
            # ``postpone`` replaces the arguments and the delay of the latest run. It returns False
            # if that is no longer possible, and a new run is needed.
            if await postpone(workflow_id, run_id, call, max(0, min(quiet, left))):
                return workflow_id, run_id
        since_ns = time_ns()
        run = await start_child(
            call,
            id=f"{name}-{uuid4().hex:.12}",
            delay=min(quiet, longest),
            on_parent_close="abandon",
        )
        if task:
            self.tasks[task] = (run.id, run.run_id, since_ns)
        else:
            self.last, self.since_ns = (run.id, run.run_id), since_ns
        return run.id, run.run_id


built_in(DebounceActor)
