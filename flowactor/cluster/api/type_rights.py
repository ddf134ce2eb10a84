"""Confines the requests of an account to its workflow types.

Lists and events are filtered. A request about one run is checked against the type of that run.
Requests that concern all types are refused. Importing this module fails if a request belongs to
none of these categories.

In ``TypeRights.request``, the order of the cases matters: starts and forks also have a run's ids,
so they must precede the case that looks up an existing run. An empty list of types selects all
types, so it must be replaced with the account's types.
"""

from hashlib import blake2b
from typing import Any, Final, get_args
from urllib.parse import unquote

from attrs import evolve

from flowactor.cluster.api.run_lists import join_pages
from flowactor.codec import records
from flowactor.codec.payloads import api as payloads
from flowactor.errors import AlreadyExists, Forbidden, NotFound
from flowactor.identity import DEBOUNCE_TYPE, SCHEDULE_TYPE, RunId, actor_of
from flowactor.machine.actors.lifecycle import NO_ACTOR_TYPE
from flowactor.machine.commands import Send
from flowactor.machine.messages.kinds import StartChild
from flowactor.machine.operations import OpenSession
from flowactor.machine.replies import Rejected
from flowactor.machine.requests import ForkRun, ImportRun, SignalRun, StartRun, UpdateRun
from flowactor.protocol.bulk import BULK_SESSION, BULK_TYPE, StartBulk
from flowactor.protocol.call_types import ReadCallType
from flowactor.protocol.calls import CheckCall, GetUpdate
from flowactor.protocol.findings import Cause, Finding
from flowactor.protocol.inspection import DescribeHosts, ReadLogs
from flowactor.protocol.key_views import DescribeKeys
from flowactor.protocol.node_checks import CheckReady, CheckSafeToStop
from flowactor.protocol.requests import (
    Answer,
    Body,
    DescribeCluster,
    DescribeRun,
    EventPage,
    FollowedEvents,
    FollowEvents,
    GetHistory,
    ListRuns,
    Read,
    Request,
    StartJson,
    VariableRequest,
)
from flowactor.protocol.run_views import RunView
from flowactor.protocol.selection import SelectRuns
from flowactor.protocol.statistics import GetStatistics
from flowactor.protocol.validation import Serve
from flowactor.protocol.variable_names import ListVariables
from flowactor.protocol.views import ClusterView, GroupView
from flowactor.protocol.worker_views import DescribeWorkers
from flowactor.security import Account, Role

_OF_NO_TYPE: Final = (
    OpenSession,
    DescribeCluster,
    DescribeHosts,
    DescribeWorkers,
    DescribeKeys,
    CheckReady,
    CheckSafeToStop,
)
"""Requests that concern no workflow type, and that every account may send."""
_BY_TYPE: Final = (SelectRuns, GetStatistics, ListRuns, CheckCall, ReadCallType, FollowEvents)
"""Requests without a run's ids that ``TypeRights.request`` checks or filters by type."""


def check_has_rule(cls: Any) -> None:
    """Assert that it is decided whether an account with ``types`` may send this request."""
    is_about_a_run = hasattr(cls, "workflow_id") and hasattr(cls, "run_id")
    needs_all_types = cls.needs.includes(Role.ADMIN) or issubclass(
        cls, VariableRequest | ListVariables
    )
    assert is_about_a_run or needs_all_types or issubclass(cls, _OF_NO_TYPE + _BY_TYPE), (
        f"decide in cluster/api/type_rights.py whether {cls.__name__} is allowed for accounts that"
        " are limited to some workflow types"
    )


for _request_class in get_args(Body):
    check_has_rule(_request_class)


class TypeRights:
    """Serves a request of an account that has ``types``. ``what`` names the request in errors."""

    def __init__(self, account: Account, serve: Serve, what: str) -> None:
        self._account: Final = account
        self._serve: Final = serve
        self._what: Final = what

    async def request(self, request: Request) -> Answer:
        """Return the answer, without anything of other types.

        Raises:
            Forbidden: the request concerns another type, or all.
        """
        # A client must not pose as a relaying node (``hops`` above 0). The router would skip
        # admission control, and the check of an import's run id.
        request = evolve(request, body=_with_own_run_id(request.body), hops=0)
        body = request.body
        types = self._account.types
        if request.session.startswith(BULK_SESSION):
            raise Forbidden("this session belongs to a bulk operation")
        match body:
            case SelectRuns() | StartBulk():
                self._check(request, *body.criteria.types)
                criteria = evolve(body.criteria, types=body.criteria.types or types)
                request = evolve(request, body=evolve(body, criteria=criteria))
            case GetStatistics():
                self._check(request, *body.types)
                request = evolve(request, body=evolve(body, types=body.types or types))
            case ListRuns() if not body.workflow_type:
                parts = [evolve(request, body=evolve(body, workflow_type=name)) for name in types]
                return await join_pages(body, parts, self._serve)
            case ListRuns() | StartRun() | StartJson() | CheckCall() | ReadCallType() | ImportRun():
                self._check(request, body.workflow_type)
            case ForkRun():
                self._check_fork(request, body)
            case UpdateRun(start=None) | GetUpdate() if name := debounced_type(body.workflow_id):
                self._check(request, name)
            case DescribeCluster():
                return self._without_other_findings(await self._serve(request))
            case FollowEvents():
                return await self._events(request)
            case _ if hasattr(body, "workflow_id") and hasattr(body, "run_id"):
                return await self._about_a_run(request, body)
            case _ if not isinstance(body, _OF_NO_TYPE):
                raise Forbidden(
                    f"{self._what} needs access to all workflow types, but {self._account.name} has"
                    f" access only to {', '.join(types)}"
                )
        return await self._run_id_taken(request) or await self._serve(request)

    def _without_other_findings(self, answer: Answer) -> Answer:
        """Findings about parked runs, queues, schedules and outboxes may name runs of any type."""
        if not isinstance(answer, ClusterView):
            return answer

        def is_own(finding: Finding) -> bool:
            return finding.cause is Cause.FAILED_MESSAGES and finding.name in self._account.types

        def visible(group: GroupView) -> GroupView:
            findings = tuple(filter(is_own, group.findings))
            failing = tuple(x for x in group.failing if x.workflow_type in self._account.types)
            return evolve(group, findings=findings, outboxes=(), failing=failing)

        return evolve(answer, groups=tuple(map(visible, answer.groups)))

    async def _run_id_taken(self, request: Request) -> Answer | None:
        """The refusal of a fork or bulk operation whose run id belongs to another workflow id. A
        group knows only its own run ids, so the two runs would meet when a slot moves.
        """
        body = request.body
        if not isinstance(body, ForkRun | StartBulk):
            return None
        new = body.start if isinstance(body, ForkRun) else body
        own_id = new.workflow_id if isinstance(body, ForkRun) else f"bulk-{new.run_id}"
        # ``group=0`` searches all groups, whichever group the client has named.
        found = await self._describe(evolve(request, group=0), "", new.run_id)
        if isinstance(found, RunView) and found.workflow_id != own_id:
            return Rejected(AlreadyExists.__name__, f"run id {new.run_id} is taken")
        return found if isinstance(found, Rejected) and found.code != NotFound.__name__ else None

    def _check(self, request: Request, *workflow_types: str) -> None:
        for name in workflow_types:
            if name == SCHEDULE_TYPE:  # it can start any type
                raise Forbidden("schedules need access to all workflow types")
            self._account.check(request.body.needs, self._what, name)

    def _check_fork(self, request: Request, fork: ForkRun) -> None:
        """Check a fork's type, and the messages that it would send again. The client supplies the
        fork's history, so it could otherwise forge messages to runs of any type.
        """
        self._check(request, fork.start.workflow_type)
        # ``plan.again`` has the keys of the messages that the fork sends again.
        again = dict(fork.plan.again)
        for send in fork.plan.commands:
            if isinstance(send, Send) and send.key in again:
                if not isinstance(send.message, StartChild):
                    raise Forbidden(
                        f"the fork would repeat a message to {send.target!r}, which needs access to"
                        " all workflow types"
                    )
                self._check(request, send.message.workflow_type)

    async def _about_a_run(self, request: Request, body: Any) -> Answer:
        """Look up the type of the request's run, check it, and serve the request.

        A message may also create its target, if it carries a ``start`` or goes to a new keyed
        actor. The type that it would create is then checked.
        """
        target = await self._describe(request, body.workflow_id, body.run_id)
        is_new = isinstance(target, Rejected) and target.code == NotFound.__name__
        if start := getattr(body, "start", None):
            self._check(request, start.workflow_type)
            if is_new:
                return await self._serve(request)  # refused if another type takes the id first
        elif is_new and not body.run_id and (actor_type := _actor_type(body.workflow_id, target)):
            self._check(request, actor_type)
            return await self._serve(request)  # the first message creates a keyed actor
        if not isinstance(target, RunView):
            return target
        if target.workflow_type != BULK_TYPE:
            self._check(request, target.workflow_type)
        elif failed := await self._check_bulk(request, target):
            return failed
        if isinstance(body, ReadLogs):
            body = evolve(body, workflow_type=target.workflow_type)
        if start:
            return await self._serve(request)
        # The id may belong to another run by the time the request is applied.
        return await self._serve(evolve(request, body=evolve(body, run_id=target.run_id)))

    async def _check_bulk(self, request: Request, run: RunView) -> Answer | None:
        """An operation needs the right to all types that it selects, which its input names. Returns
        the error if that cannot be read.
        """
        # Row 1 only opens the run, and the next event has its input.
        page = await self._read(request, GetHistory(run.workflow_id, run.run_id, after=1, limit=1))
        if not isinstance(page, EventPage):
            return page
        if not page.events:
            return Rejected(NotFound.__name__, f"run {run.workflow_id} has just been deleted")
        _, order = payloads.decode_payload(page.events[0].payload, tuple[str, bytes], BULK_TYPE)
        types = records.decode(order).criteria.types
        if not types:
            raise Forbidden("this bulk operation needs access to all workflow types")
        self._check(request, *types)
        return None

    async def _events(self, request: Request) -> Answer:
        """Return a page of events without the events of other types. The page's cursors
        (``places``) are unchanged, so the client continues after the hidden events.
        """
        page = await self._serve(request)
        if not isinstance(page, FollowedEvents):
            return page
        visible = set()
        for ids in dict.fromkeys((event.workflow_id, event.run_id) for event in page.events):
            found = await self._describe(request, *ids)
            if isinstance(found, RunView) and found.workflow_type in self._account.types:
                visible.add(ids)
            elif isinstance(found, Rejected) and found.code != NotFound.__name__:
                return found  # the client asks for the page again
        events = (event for event in page.events if (event.workflow_id, event.run_id) in visible)
        return evolve(page, events=tuple(events))

    async def _describe(self, request: Request, workflow_id: str, run_id: str) -> Answer:
        return await self._read(request, DescribeRun(workflow_id, run_id))

    async def _read(self, request: Request, body: Read) -> Answer:
        return await self._serve(
            Request.without_session(body, timeout_ms=request.timeout_ms, group=request.group)
        )


def _with_own_run_id(body: Any) -> Any:
    """Derive the run id of a start from the one that the client chose, so that it cannot match a
    foreign run's id. Unlike ``_run_id_taken``, this needs no answer from other groups.
    """
    if isinstance(body, SignalRun | UpdateRun) and body.start:
        return evolve(body, start=_with_own_run_id(body.start))
    if isinstance(body, StartRun | StartJson) and body.run_id:
        chosen = records.encode_plain((body.workflow_id, body.run_id))
        return evolve(body, run_id=RunId(blake2b(chosen, digest_size=16).hexdigest()))
    return body


def _actor_type(workflow_id: str, missing: Answer) -> str:
    """Return the type of keyed actors for which an unused id is reserved, or "" if any run may take
    it. ``missing`` is the ``NotFound`` answer for the id. It may come from an older node, so only
    its wording tells the two cases apart.
    """
    name, key = actor_of(workflow_id)
    assert isinstance(missing, Rejected)
    return name if key and not missing.message.endswith(NO_ACTOR_TYPE.format(name)) else ""


def debounced_type(workflow_id: str) -> str:
    """The only type that the actor of a debounce starts. Empty for any other id."""
    actor_type, key = actor_of(workflow_id)
    if actor_type != DEBOUNCE_TYPE:
        return ""
    quoted_type, _ = actor_of(key)  # the key itself has the form "<workflow type>/<key>"
    return unquote(quoted_type)
