"""The actor behind ``Client.debounce``: one delayed run for many calls."""

from dataclasses import dataclass
from urllib.parse import unquote

from flowactor.errors import InvalidInput
from flowactor.identity import DEBOUNCE_TYPE
from flowactor.workflow import Call, actor, built_in, postpone, start_child, time_ns, update, uuid4


@actor(name=DEBOUNCE_TYPE, idle=5)
@dataclass
class DebounceActor:
    """The actor that debounces the starts of one workflow id.

    Its key is ``TYPE/ID``. It starts only that type, because rights are checked by the key. The
    state machine deletes it once its runs have ended (``machine.actors.lifecycle``).

    Attributes:
        last: workflow id and run id of the latest run.
        since_ns: when the first call for that run came.
    """

    key: str
    last: tuple[str, str] | None = None
    since_ns: int = 0

    @update
    async def call(self, start: bytes, quiet: float, at_latest: float | None) -> tuple[str, str]:
        """Return the run that will have these arguments, or later ones."""
        # ``start`` is the encoded call. Its run begins after ``quiet`` seconds without another
        # call, but at most ``at_latest`` seconds after the first call.
        call = Call.from_bytes(start)
        workflow_type, _, name = self.key.partition("/")
        if call.name != unquote(workflow_type):
            raise InvalidInput(f"{self.key} cannot start {call.name}")
        longest = float("inf") if at_latest is None else at_latest
        left = longest - (time_ns() - self.since_ns) / 1e9
        # ``postpone`` replaces the arguments and the delay of the latest run. It returns False if
        # that is no longer possible, and a new run is needed.
        if self.last and await postpone(*self.last, call, max(0, min(quiet, left))):
            return self.last
        self.since_ns = time_ns()
        run = await start_child(
            call,
            id=f"{name}-{uuid4().hex:.12}",
            delay=min(quiet, longest),
            on_parent_close="abandon",
        )
        self.last = (run.id, run.run_id)
        return self.last


built_in(DebounceActor)
