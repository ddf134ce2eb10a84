"""Handles of runs whose start is on its way to the cluster, for example in an outbox.

Such a handle sends its requests as usual. Only after ``NotFound`` does it ask whether the start is
*pending*. It then polls until the run exists, and repeats the request. A request that was answered
with ``NotFound`` has changed nothing, so it is safe to repeat.

A cancellation cannot wait like that, because a short run would end before it arrives. So the handle
first has the start delivered at once, but with a delay. No other request brings a start forward,
since it could overtake earlier starts.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from re import Pattern
from typing import Any, Concatenate, Final, ParamSpec, TypeVar

import trio
from attrs import frozen

from flowactor.client.connection.request_sender import RequestSender
from flowactor.errors import DeadlineExceeded, NotFound
from flowactor.machine.requests import CancelRun, RunControl, TerminateRun
from flowactor.protocol.requests import DescribeRun, Ended, SignalJson
from flowactor.sync.handle import WorkflowHandle
from flowactor.sync.request_sender import BlockingSender
from flowactor.workflow import Span, span_seconds

P = ParamSpec("P")
T = TypeVar("T")

_EXPLAIN_SECONDS: Final = 0.5
"""How often a waiting handle asks whether the start is still pending."""
_PAUSE_SHARE: Final = 0.05
"""Between two polls, a handle pauses for this share of the time that it has waited."""
_PAUSE_SECONDS_MIN: Final = 0.002


@frozen
class PendingStarts:
    """The starts that may not have reached the cluster yet.

    Attributes:
        ids: matches their workflow ids.
        explain: returns where the start with this id is waiting, or None if it is not pending. A
            start must remain pending until its run exists.
        hold: if the start with this id is pending, tries to create its run with a delay.
    """

    ids: Pattern[str]
    explain: Callable[[str], str | None]
    hold: Callable[[str], None]


class PatientHandle(WorkflowHandle[Any]):
    """A handle whose requests wait for a pending start. ``wait`` and ``result`` do so within their
    own timeout, and all other methods for as long as the client's timeout.
    """

    def __init__(
        self, sender: BlockingSender, workflow_id: str, result_type: Any, starts: PendingStarts
    ) -> None:
        self._starts: Final = starts
        self._patient_sender: Final = _PatientSender(sender, workflow_id, starts)
        self._plain: Final = WorkflowHandle[Any](sender, workflow_id, "", result_type)
        super().__init__(self._patient_sender, workflow_id, "", result_type)

    def wait(self, timeout: Span | None = None) -> Ended:
        """See ``WorkflowHandle``."""
        return self._patient_sender.send_once_started(self._plain.wait, span_seconds(timeout))

    def control(self, control: type[RunControl | SignalJson], **given: Any) -> bool:
        """See ``WorkflowHandle``."""
        if control in (CancelRun, TerminateRun):
            self._starts.hold(self.id)
        return super().control(control, **given)


class _PatientSender(BlockingSender):
    """Sends the requests of a ``PatientHandle`` through the client's sender."""

    def __init__(self, plain: BlockingSender, workflow_id: str, starts: PendingStarts) -> None:
        super().__init__(plain._sender, plain.entropy)  # noqa: SLF001  # the same class
        self._plain: Final = plain
        self._workflow_id: Final = workflow_id
        self._starts: Final = starts

    def run(
        self,
        function: Callable[Concatenate[RequestSender, P], Awaitable[T]],
        *args: P.args,
        **options: P.kwargs,
    ) -> T:
        """See ``RequestSender``."""
        return self.send_once_started(
            lambda _: self._plain.run(function, *args, **options), self.timeout
        )

    def send_once_started(self, request: Callable[[float], T], seconds: float) -> T:
        """Call ``request`` with the time that is left. If it finds no run, wait for a pending
        start, and call it again.

        Raises:
            DeadlineExceeded: the start is still pending after ``seconds``.
        """
        with suppress(NotFound):
            return request(seconds)
        waited = 0.0
        # If nothing is pending, the start may still have arrived since the first request.
        while (explanation := self._starts.explain(self._workflow_id)) is not None:
            until = min(waited + _EXPLAIN_SECONDS, seconds)
            exists, waited = self._plain.run(_poll, self._workflow_id, waited, until)
            if exists:
                break
            if waited >= seconds:
                error = DeadlineExceeded(
                    f"run {self._workflow_id!r} has not started within {seconds:g} s; {explanation}"
                )
                error.outcome_unknown = False
                raise error
        return request(max(0.0, round(seconds - waited, 3)))


async def _poll(
    sender: RequestSender, workflow_id: str, waited: float, until: float
) -> tuple[bool, float]:
    """Continue a wait that has lasted ``waited`` seconds, until it has lasted ``until`` seconds.
    Return whether the run exists, and the new length of the wait.
    """
    began = trio.current_time() - waited
    while True:
        with suppress(NotFound):
            await sender.send_read(DescribeRun(workflow_id, ""), 0.0)
            return True, trio.current_time() - began
        waited = trio.current_time() - began
        if waited >= until:
            return False, waited
        await trio.sleep(min(max(waited * _PAUSE_SHARE, _PAUSE_SECONDS_MIN), until - waited))
