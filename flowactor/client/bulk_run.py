"""The workflow that carries out an action on a selection. Every node has it.

It first lists all selected runs, so that the action cannot change the selection. A run's index in
that list is the sequence number of its request, in one session for the whole operation. The cluster
applies each sequence number only once, so a step that is repeated has no second effect.

Later versions of flowactor replay open operations, so the step calls of ``run`` must not change.
Throughout this module, ``order`` is the encoded ``StartBulk`` request.
"""

from typing import Any, Final

import attrs
import trio
from attrs import Factory, define, frozen

from flowactor.client.connection.request_sender import RequestSender, expect
from flowactor.client.connection.system import SystemEntropy
from flowactor.client.forks.bulk import BulkForks
from flowactor.codec import records
from flowactor.errors import (
    AlreadyClosed,
    DeadlineExceeded,
    FlowactorError,
    InvalidInput,
    Unavailable,
)
from flowactor.identity import SessionId
from flowactor.limits import BULK_AT_ONCE, BULK_REFUSALS_MAX, BULK_RUNS_MAX, PAGE_ITEMS_MAX
from flowactor.machine.replies import Done
from flowactor.machine.requests import CONTROLS, SignalRun
from flowactor.protocol.built_ins import ENGINE_STEPS, SERVE, role_for
from flowactor.protocol.bulk import BULK_SESSION, BULK_TYPE, StartBulk, more_than_confirmed
from flowactor.protocol.calls import UpdateRunJson, UpdateState
from flowactor.protocol.requests import Answer, Mutation, Request, SignalJson
from flowactor.protocol.run_views import SelectedRuns
from flowactor.protocol.selection import ListPlace, SelectRuns
from flowactor.security import Role
from flowactor.workflow import RetryPolicy, query, step, summary, time_ns, workflow
from flowactor.workflow.app import built_in

_Listed = tuple[int, str, str]
"""The fields of a ``ListPlace``: the start time, the workflow id and the run id."""
_RETRY: Final = RetryPolicy(maximum_interval=10)


@frozen
class BulkRefusal:
    """A run that has refused the action, and the error."""

    workflow_id: str
    run_id: str
    error: str


@define
class BulkReport:
    """The progress of a bulk operation.

    Attributes:
        status: the status of the run that performs the operation.
        total: the number of selected runs.
        unchanged: the number of runs that were already in the desired state.
        missed: the number of runs that ended before the operation reached them.
        refusals: details of the first 1,000 runs counted in ``refused``.
    """

    action: str = ""
    status: str = "running"
    total: int = 0
    changed: int = 0
    unchanged: int = 0
    missed: int = 0
    refused: int = 0
    refusals: list[BulkRefusal] = Factory(list)

    @property
    def done(self) -> int:
        """The number of runs processed so far."""
        return self.changed + self.unchanged + self.missed + self.refused

    @property
    def is_over(self) -> bool:
        """True if the operation has ended, whether or not it succeeded."""
        return self.status not in ("running", "parked")


class OwnNode:
    """The ``Channel`` of a built-in step, which leads to the node that runs it."""

    async def request(self, request: Request) -> Answer:
        return await SERVE.get()(request)


@step(name="flowactor.list_runs", retry=_RETRY)
async def list_runs(order: bytes, after: _Listed | None) -> list[_Listed]:
    """The next page of the selection."""
    criteria = records.decode(order).criteria
    sender = RequestSender(OwnNode(), SystemEntropy())
    while True:
        body = SelectRuns(
            criteria,
            PAGE_ITEMS_MAX,
            count_max=0,
            after=None if after is None else ListPlace(*after),
        )
        runs = expect(await sender.send_read(body, 0), SelectedRuns).runs
        # The caller's role was checked only for the types that the criteria name.
        # Otherwise, leave out the built-in types that need more than the operator's role.
        allowed = [x for x in runs if criteria.types or role_for(x.workflow_type) is Role.OPERATOR]
        if allowed or not runs:
            return [(run.started_ns, run.workflow_id, run.run_id) for run in allowed]
        after = (runs[-1].started_ns, runs[-1].workflow_id, runs[-1].run_id)


@step(name="flowactor.act_on_runs", retry=_RETRY)
async def act_on_runs(order: bytes, first: int, now_ns: int, runs: list[_Listed]) -> list[str]:
    """Apply the action, and return "changed", "unchanged", "missed" or an error for each run.

    ``first`` is the sequence number for the first of these runs.
    """
    bulk: StartBulk = records.decode(order)
    sender = RequestSender(OwnNode(), SystemEntropy())
    outcomes = ["unchanged"] * len(runs)
    session = SessionId(BULK_SESSION + bulk.run_id)
    forks = BulkForks(bulk, sender, now_ns)

    async def act(at: int, workflow_id: str, run_id: str) -> None:
        try:
            if body := await _request(bulk, forks, (workflow_id, run_id)):
                # ``acknowledged`` lets the cluster forget the replies below it. It must stay at
                # ``first``, because a retry of this step repeats all of its requests. The sender
                # fills in the timeout.
                request = Request(
                    number=0,
                    timeout_ms=0,
                    session=session,
                    sequence=first + at,
                    acknowledged=first,
                    body=body,
                    opened_ns=now_ns,
                )
                outcomes[at] = _outcome(await sender.send_as_it_is(request))
        except AlreadyClosed:
            outcomes[at] = "missed"
        except (Unavailable, DeadlineExceeded):
            raise  # the whole step is retried
        except FlowactorError as error:
            outcomes[at] = f"{type(error).__name__}: {error!s:.600}"

    async with trio.open_nursery() as nursery:
        for at, (_, workflow_id, run_id) in enumerate(runs):
            nursery.start_soon(act, at, workflow_id, run_id)
    return outcomes


async def _request(bulk: StartBulk, forks: BulkForks, ids: tuple[str, str]) -> Mutation | None:
    """The request for the run with this workflow id and run id. None if there is nothing to do."""
    _, run_id = ids
    if run_id == bulk.run_id:  # the operation must not act on itself
        return None
    if bulk.action == "fork":
        return await forks.prepare(*ids)
    if bulk.action == "update":
        # The operation's run id serves as the update id, so that each run applies it only once.
        return UpdateRunJson(*ids, bulk.run_id, bulk.name, bulk.arguments)
    if bulk.action == "signal" and bulk.payload:
        return SignalRun(*ids, bulk.name, bulk.payload)
    if bulk.action == "signal":
        return SignalJson(*ids, bulk.name, bulk.arguments)
    control = next(control for control in CONTROLS if control.command == bulk.action)
    # Each kind of request gets only the options for which it has a field.
    given: dict[str, Any] = {
        "reason": bulk.reason,
        "call": bulk.name,
        "remaining": bool(bulk.option),
    }
    return control(*ids, **{x: given[x] for x in given.keys() & attrs.fields_dict(control)})


def _outcome(answer: Answer) -> str:
    if isinstance(answer, UpdateState) and answer.answer is None:  # accepted, but still pending
        return "unchanged"
    if isinstance(answer, UpdateState) and answer.answer and answer.answer.failure:
        return f"UpdateFailed: {summary(answer.answer.failure):.600}"
    return "unchanged" if isinstance(answer, Done) and not answer.changed else "changed"


def _check_count(count: int, runs_max: int | None) -> None:
    """Fail the operation if it has listed more runs than it may change."""
    if runs_max is not None and count > runs_max:
        raise more_than_confirmed(runs_max)
    if count > BULK_RUNS_MAX:
        raise InvalidInput(f"more than {BULK_RUNS_MAX} runs: narrow the selection")


@workflow(name=BULK_TYPE)
class BulkRun:
    """The workflow of a bulk operation. Its input is an encoded ``StartBulk``."""

    def __init__(self) -> None:
        self.so_far = BulkReport()

    async def run(self, action: str, order: bytes) -> BulkReport:
        self.so_far.action = action
        runs_max = records.decode(order).runs_max
        runs: list[_Listed] = []
        while page := await list_runs(order, runs[-1] if runs else None):
            runs += page
            _check_count(len(runs), runs_max)
        self.so_far.total = len(runs)
        for first in range(0, len(runs), BULK_AT_ONCE):
            part = runs[first : first + BULK_AT_ONCE]
            # Sequence numbers begin at 1.
            self._count(part, await act_on_runs(order, first + 1, time_ns(), part))
        return self.so_far

    def _count(self, runs: list[_Listed], outcomes: list[str]) -> None:
        report = self.so_far
        for (_, workflow_id, run_id), outcome in zip(runs, outcomes, strict=True):
            counter = outcome if outcome in ("changed", "unchanged", "missed") else "refused"
            setattr(report, counter, getattr(report, counter) + 1)
            if counter == "refused" and report.refused <= BULK_REFUSALS_MAX:
                report.refusals.append(BulkRefusal(workflow_id, run_id, outcome))

    @query
    def report(self) -> BulkReport:
        return self.so_far


built_in(BulkRun)
ENGINE_STEPS.update((list_runs.function, act_on_runs.function))
