"""Lets a unit test call the body of a step without a run."""

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from copy import deepcopy
from typing import Any, Final, TypeVar

from attrs import evolve

from flowactor.codec.payloads import api as payloads
from flowactor.errors import WorkflowMisuse
from flowactor.identity import RunId
from flowactor.limits import LEVEL
from flowactor.workflow import StepInfo, Stream
from flowactor.workflow.steps.calls import current_step, described_by, step_context
from flowactor.workflow.steps.checkpoint_positions import START_PREFIX, without_note
from flowactor.workflow.steps.checkpoints import Checkpoints
from flowactor.workflow.steps.lifespans import provided

T = TypeVar("T")


class _Reports:
    """A ``Reporter`` and ``CheckpointStore`` that keeps everything."""

    def __init__(self, last_details: bytes, checkpoints: dict[str, bytes]) -> None:
        self.checkpoints: Final = checkpoints
        self.last_details = last_details
        self.details: Final[list[bytes]] = []
        self.values: Final[list[tuple[str, bytes]]] = []

    def begin(self) -> None:
        pass

    def add_wait(self, seconds: float) -> None:
        pass

    def set_waiting(self, is_waiting: bool) -> None:
        pass

    def heartbeat(self, details: bytes) -> None:
        self.details.append(details)

    def send(self, stream: str, value: bytes) -> None:
        self.values.append((stream, value))

    async def load_checkpoints(self) -> dict[str, bytes]:
        return dict(self.checkpoints)

    async def save_checkpoint(self, key: str, value: bytes) -> None:
        self.checkpoints[key] = value


class _Recorded(Mapping[str, object]):
    """Shows decoded results, and keeps their payloads for the next attempt."""

    def __init__(self, payloads: dict[str, bytes], heartbeats: list[bytes]) -> None:
        self.payloads: Final = payloads
        self.heartbeats: Final = heartbeats

    def __getitem__(self, key: str) -> object:
        return payloads.decode_untyped(without_note(self.payloads[key]))

    def __iter__(self) -> Iterator[str]:
        return (key for key in self.payloads if not key.startswith(START_PREFIX))

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __repr__(self) -> str:
        return repr(dict(self))


class StepAttempt:
    """The reports of the steps in a ``step_attempt`` block, decoded the way a reader would see
    them.
    """

    def __init__(self, reports: _Reports) -> None:
        self._reports: Final = reports

    @property
    def checkpoints(self) -> Mapping[str, object]:
        """The results of ``fa.compute`` by key (``"plan"``, ``"plan#1"``, ``"plan/inner"``),
        including results from earlier attempts. They are decoded without their type hints.
        """
        reports = self._reports
        return _Recorded(dict(reports.checkpoints), [reports.last_details, *reports.details])

    def sent(self, stream: Stream[T]) -> list[T]:
        """The values of a stream, in order."""
        return [
            payloads.decode_payload(value, stream.type, f"value of stream {name}")
            for name, value in self._reports.values
            if name == stream.name
        ]

    def heartbeats(self, type: type[T]) -> list[T | None]:  # noqa: A002 - as in fa.last_heartbeat
        """The details of each heartbeat, with None for a heartbeat that had no details."""
        return [
            payloads.decode_payload(data, type, "details of the heartbeat") if data else None
            for data in map(without_note, self._reports.details)
        ]


@contextmanager
def step_attempt(
    *,
    attempt: int = 1,
    idempotency_key: str | None = None,
    last_heartbeat: object = None,
    checkpoints: Mapping[str, object] | None = None,
    resources: object = None,
    client: object = None,
) -> Iterator[StepAttempt]:
    """Unit test a step without a cluster.

    Inside this block, a step that you call directly can use heartbeats, streams, ``fa.compute``,
    ``fa.step_info`` and ``fa.resources``. It runs once, in the caller's thread, without timeouts.

    Args:
        attempt: the attempt number that ``fa.step_info()`` reports.
        idempotency_key: by default, all blocks have the same key, like the attempts of one call.
        last_heartbeat: the heartbeat details left by earlier attempts.
        checkpoints: the results of ``fa.compute`` that earlier attempts recorded. Pass the
            ``checkpoints`` of an earlier block, or a dict such as ``{"plan": "go north"}``.
        resources: what the ``lifespan`` of the app would yield.
        client: what ``fa.step_client()`` and ``fa.sync.step_client()`` return.

    Raises:
        DeterminismViolation: a call of ``fa.compute`` does not fit its checkpoint, so that a node
            would park the run. It is raised at the end of the block.
    """

    def get_client() -> object:
        if client is None:
            raise WorkflowMisuse("the step needs a client: pass one with step_attempt(client=...)")
        return client

    details = b""
    if last_heartbeat is not None:
        details = payloads.encode_exact(last_heartbeat, None, "last_heartbeat")
    if isinstance(checkpoints, _Recorded):
        recorded = dict(checkpoints.payloads)
        # Prefer the heartbeat as it was recorded. It carries a note of how many ``fa.compute``
        # calls came before it, which the value that the test passes lacks.
        same = (each for each in reversed(checkpoints.heartbeats) if without_note(each) == details)
        details = next(same, details)
    else:
        given = (checkpoints or {}).items()
        recorded = {key: payloads.encode_exact(value, None, key) for key, value in given}
    reports = _Reports(details, recorded)
    run_id = RunId("0" * 32)
    info = StepInfo(
        "test",  # the workflow id
        run_id,
        ((), "test", 0),  # the first call of the step "test" in the run's main task
        attempt,
        idempotency_key or f"{run_id}:/test#0",
        level=LEVEL,
        reporter=reports,
        client=get_client,
        checkpoints=Checkpoints(),
    )
    try:
        with step_context(info), provided(resources):
            yield StepAttempt(reports)
    finally:
        assert info.checkpoints is not None, "they were set above"
        info.checkpoints.raise_doubt()


def is_in_step_attempt() -> bool:
    """True inside a block of ``step_attempt``."""
    return isinstance(getattr(current_step(), "reporter", None), _Reports)


def next_attempt() -> AbstractContextManager[None]:
    """Return a context manager in which the crash test retries a step inside ``step_attempt``.

    Call this before the attempt that will crash, because it notes where that attempt's reports
    begin. The retry gets the last heartbeat and the checkpoints. If both attempts report the same
    thing, the test sees it only once.
    """
    info: Any = current_step()
    reports = info.reporter
    checkpoints = Checkpoints()
    checkpoints._names.update(deepcopy(info.checkpoints._names))  # noqa: SLF001  # earlier calls
    # In each list, the crashed attempt's reports will lie between ``starts`` and ``ends``.
    lists = reports.details, reports.values
    starts = [len(each) for each in lists]
    details_before = reports.last_details

    @contextmanager
    def retrying() -> Iterator[None]:
        ends = [len(each) for each in lists]
        # Use the crashed attempt's last heartbeat that had details, if there is one.
        reports.last_details = next(
            filter(None, reversed(reports.details[starts[0] :])), details_before
        )
        object.__setattr__(info, "checkpoints", checkpoints)  # also for later calls in the block
        try:
            with described_by(evolve(info, attempt=info.attempt + 1)):
                yield
        finally:
            reports.last_details = details_before
            for items, start, end in zip(lists, starts, ends, strict=True):
                items[end:] = _without_repeats(items[end:], items[start:end])

    return retrying()


def _without_repeats(retried: list[T], crashed: list[T]) -> list[T]:
    """Return the retry's new reports. Each report of the crashed attempt cancels one repeat."""
    unmatched = list(crashed)
    new = []
    for report in retried:
        if report in unmatched:
            unmatched.remove(report)
        else:
            new.append(report)
    return new
