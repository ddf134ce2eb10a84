"""``Client``: starts workflows, finds runs, and follows events.

The defaults ``OMITTED_NONE`` and ``OMITTED_ZERO`` show whether the caller has passed an option,
which matters if the workflow has a parameter of the same name. ``value_of`` turns them into None
and 0.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from datetime import datetime
from math import inf
from os import PathLike
from typing import TYPE_CHECKING, Any, TypeVar, TypeVarTuple, Unpack, overload
from urllib.parse import quote

from flowactor._support.conversions import to_seconds
from flowactor.client.actor_handle import ActorHandle
from flowactor.client.bulk import BulkOperation
from flowactor.client.bulk_run import BulkReport
from flowactor.client.calls import typed as typed_calls
from flowactor.client.calls.built_in_actors import BuiltInActors
from flowactor.client.calls.checked import check_call, with_json
from flowactor.client.calls.results import outcome, start_and_wait, wait_for_end
from flowactor.client.calls.start_policy import (
    StartOptions,
    start_fields,
)
from flowactor.client.calls.status import read_status
from flowactor.client.cluster import Cluster
from flowactor.client.cluster_variable import ClusterVariable
from flowactor.client.connection.channel import Channel
from flowactor.client.connection.request_sender import RequestSender, expect
from flowactor.client.connection.system import SystemEntropy, wall_time
from flowactor.client.exports import ExportedHistory
from flowactor.client.handle import WorkflowHandle
from flowactor.client.imports import ImportPlan
from flowactor.client.queues import Queues
from flowactor.client.ranges import Range, encode_conditions
from flowactor.client.schedules import Schedules
from flowactor.client.search import (
    QueueTerm,
    Statuses,
    Types,
    error_name,
    moment_ns,
    parent_id,
    parse_terms,
    status_names,
    type_names,
)
from flowactor.client.selection import Selection
from flowactor.client.streams import EventStream
from flowactor.client.version_uses import VersionUse, version_uses
from flowactor.codec.payloads import api as payloads
from flowactor.concurrency.bridge import LoopPortal
from flowactor.errors import InvalidInput
from flowactor.identity import DEBOUNCE_TYPE, UNIQUE_ID_PREFIX, NodeId, RunId
from flowactor.limits import REQUEST_TIMEOUT_SECONDS
from flowactor.machine.interaction.promises import parse_token
from flowactor.machine.replies import Done, Received, RunStatus, Started
from flowactor.machine.requests import SettlePromise, StartRun
from flowactor.machine.retention.attributes import Attribute
from flowactor.observability.tracing import is_tracing
from flowactor.placement.operations import ManagementBody
from flowactor.ports import Entropy
from flowactor.protocol.calls import SettlePromiseJson
from flowactor.protocol.requests import Answer, EventPlace, ListRuns, StartJson
from flowactor.protocol.run_views import RunPage, SelectedRuns
from flowactor.protocol.selection import Criteria, SelectRuns
from flowactor.protocol.views import ClusterView
from flowactor.protocol.worker_views import DescribeWorkers, WorkersView
from flowactor.workflow import (
    Call,
    Queue,
    RunOptions,
    Span,
    actor_id,
    attach_context_to_json,
    definition_of,
)
from flowactor.workflow.functions import Startable, WorkflowType
from flowactor.workflow.names import checked_name
from flowactor.workflow.starting.calls import check_options
from flowactor.workflow.starting.checks import checked_seconds
from flowactor.workflow.starting.keywords import (
    OMITTED_NONE,
    OMITTED_ZERO,
    check_keywords,
    value_of,
)
from flowactor.workflow.starting.queues import checked_key, queue_name

if TYPE_CHECKING:
    from flowactor.backups.blob_collection import BlobLocations
    from flowactor.backups.manifest import Backup
    from flowactor.stores import Store

R = TypeVar("R")
T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class Client:
    """A client for a cluster. Get one from a node in this process (``node.client``), or use
    ``connect`` to reach a cluster over the network.

    Any number of tasks can share a client. Each call is limited to ``request_timeout`` seconds,
    unless the method's documentation says that it waits. A call that gets no answer raises
    ``Unavailable`` or ``DeadlineExceeded``, and the error's ``outcome_unknown`` attribute tells you
    whether a change may have been applied.

    Attributes:
        cluster: manages the cluster's nodes and groups.
        queues, schedules: inspect and change queues and schedules.
    """

    def __init__(
        self,
        channel: Channel,
        *,
        entropy: Entropy | None = None,
        request_timeout: Span = REQUEST_TIMEOUT_SECONDS,
        home: LoopPortal | None = None,
    ) -> None:
        self._sender = RequestSender(
            channel, entropy or SystemEntropy(), to_seconds(request_timeout), home
        )
        self.cluster = Cluster(self._sender)
        self.queues = Queues(self._sender)
        self.schedules = Schedules(self._sender)

    @overload
    async def start(
        self,
        workflow: Startable[*Ts, R],
        /,
        *args: *Ts,
        id: str | None = None,
        version: int = 0,
        timeout: Span | None = None,
        **options: Unpack[StartOptions],
    ) -> WorkflowHandle[R]: ...
    @overload
    async def start(
        self,
        workflow: type[object] | str | Call,
        /,
        *args: object,
        id: str | None = None,
        version: int = 0,
        timeout: Span | None = None,
        **options: Unpack[StartOptions],
    ) -> WorkflowHandle[Any]: ...
    async def start(  # type: ignore[misc]  # mypy compares *Ts with *Any argument by argument
        self,
        workflow: Any,
        /,
        *args: Any,
        id: str | None = OMITTED_NONE,  # noqa: A002 - the name in the public API
        version: int = OMITTED_ZERO,
        timeout: Span | None = OMITTED_NONE,
        **options: Unpack[StartOptions],
    ) -> WorkflowHandle[Any]:
        """Start a workflow, given as a function, a class, its ``run`` method, or its type name.
        You can also pass the result of ``fa.call``; options given here override its own. Keywords
        that are not options are passed to the workflow. If a parameter has the name of an option,
        pass its argument by position.

        Starting again with the same ``id`` and arguments returns the same run. If you omit ``id``,
        a random id is used. ``version=0`` selects the version of the given class, or the newest
        registered version if you pass a name. A run that has not finished after ``timeout`` seconds
        cleans up and times out. ``attributes`` are search attributes for ``select``. ``retention``
        overrides the app's retention period.

        If a run of this type already has the id, ``if_running`` or ``if_closed`` decides what
        happens, regardless of that run's input:

        - ``"attach"`` returns the existing run.
        - ``"refuse"`` raises an error.
        - ``"replace"`` starts a new run, and terminates the existing run if it is open.
        - ``"retry"`` replaces the existing run unless it completed successfully.

        With ``delay``, the run is created immediately, but its code and its timeout start that many
        seconds later, or at that ``datetime``, which needs a time zone. With ``queue``, they start
        when the queue admits the run, according to its ``priority`` and ``key``.

        Raises:
            InvalidInput: an argument has the wrong type; the message contains its path.
            UnknownWorkflowType: no node has registered the type.
            NotFound: no node has declared the queue.
            AlreadyExists: the id belongs to a run with a different type or input.
        """
        call = typed_calls.call_to_start(
            workflow, args, options, id=id, version=version, timeout=timeout
        )
        fields = start_fields(call, value_of(version), value_of(timeout), options)
        body = self._start_request(call, value_of(id), fields)
        started = expect(await self._sender.change(body), Started)
        return WorkflowHandle(self._sender, started.workflow_id, started.run_id, call.result_type)

    def _start_request(self, call: Call, workflow_id: str | None, fields: Any) -> StartRun:
        entropy = self._sender.entropy
        workflow_id = entropy.token_hex(16) if workflow_id is None else workflow_id
        policy = fields["policy"]
        # With ``if_running`` or ``if_closed``, a repeated start could replace its own run. A call
        # with a ``start_key`` then sends an idempotency key, which returns the first run instead.
        has_choice = policy is not None and (policy.if_running.value or policy.if_closed.value)
        return StartRun(
            workflow_id=workflow_id,
            run_id=typed_calls.new_run_id(call, workflow_id, entropy),
            arguments=call.arguments,
            origin=NodeId(0),  # the node that receives the request fills this in
            key=UNIQUE_ID_PREFIX + call.start_key if call.start_key and has_choice else "",
            declared=call.declared_for(fields["version"]),
            **fields,
        )

    async def start_json(
        self,
        workflow_type: str,
        arguments_json: str,
        *,
        id: str | None = None,  # noqa: A002 - the name in the public API
        version: int = 0,
        timeout: Span | None = None,
        **options: Unpack[StartOptions],
    ) -> Started:
        """Like ``start``, with the arguments as JSON: an array, or a single value for one argument.
        The node converts them to the workflow's types.
        """
        entropy = self._sender.entropy
        body = StartJson(
            workflow_id=entropy.token_hex(16) if id is None else id,
            run_id=RunId(entropy.token_hex(16)),
            arguments=attach_context_to_json(arguments_json),
            **start_fields(Call(workflow_type, b"", Any), version, timeout, options),
        )
        return expect(await self._sender.change(body), Started)

    async def call_json(
        self, workflow_type: str, arguments_json: str, **options: Unpack[RunOptions]
    ) -> Call:
        """Like ``fa.call``, with the arguments as for ``start_json``."""
        check_options("call_json", options, RunOptions.__annotations__)
        call = Call(workflow_type, b"", Any).with_options(options)
        return await with_json(self._sender, call, arguments_json)

    @overload
    async def execute(
        self,
        workflow: Startable[*Ts, R],
        /,
        *args: *Ts,
        id: str | None = None,
        version: int = 0,
        timeout: Span | None = None,
        **options: Unpack[StartOptions],
    ) -> R: ...
    @overload
    async def execute(
        self,
        workflow: type[object] | str | Call,
        /,
        *args: object,
        id: str | None = None,
        version: int = 0,
        timeout: Span | None = None,
        **options: Unpack[StartOptions],
    ) -> Any: ...
    async def execute(  # type: ignore[misc]  # as for start
        self,
        workflow: Any,
        /,
        *args: Any,
        id: str | None = OMITTED_NONE,  # noqa: A002 - the name in the public API
        version: int = OMITTED_ZERO,
        timeout: Span | None = OMITTED_NONE,
        **options: Unpack[StartOptions],
    ) -> Any:
        """Start a workflow and wait for its result. Raises the errors of ``start`` and
        ``result``.
        """
        call = typed_calls.call_to_start(
            workflow, args, options, id=id, version=version, timeout=timeout
        )
        fields = start_fields(call, value_of(version), value_of(timeout), options)
        body = self._start_request(call, value_of(id), fields)
        if is_tracing():  # the span of the start ends in this thread, before the wait
            started = expect(await self._sender.change(body), Started)
            ended = await self._sender.run(wait_for_end, started.workflow_id, started.run_id, inf)
        else:
            ended = await self._sender.run(start_and_wait, body)
        return outcome(ended, call.result_type)

    @overload
    async def debounce(
        self,
        workflow: Startable[*Ts, R],
        /,
        *args: *Ts,
        id: str,
        quiet: Span,
        at_latest: Span | None = None,
        **options: Unpack[RunOptions],
    ) -> WorkflowHandle[R]: ...
    @overload
    async def debounce(
        self,
        workflow: type[object] | str | Call,
        /,
        *args: object,
        id: str,
        quiet: Span,
        at_latest: Span | None = None,
        **options: Unpack[RunOptions],
    ) -> WorkflowHandle[Any]: ...
    async def debounce(  # type: ignore[misc]  # as for start
        self,
        workflow: Any,
        /,
        *args: Any,
        id: str,  # noqa: A002 - the name in the public API
        quiet: Span,
        at_latest: Span | None = OMITTED_NONE,
        **options: Unpack[RunOptions],
    ) -> WorkflowHandle[Any]:
        """Combine a burst of calls with the same workflow type and ``id`` into one run.

        The run starts once no call has arrived for ``quiet`` seconds, or ``at_latest`` seconds
        after the first call. It uses the arguments of the last call and the options of the first.
        If it has a ``queue``, it takes further calls until it is admitted. A call after that
        creates the next run. Raises the same errors as ``start``.
        """
        named = {"id": id, "quiet": quiet, "at_latest": at_latest}
        check_keywords(workflow, args, named)
        at_latest = value_of(at_latest)
        is_whole = isinstance(workflow, Call) and not (args or options)
        call: Call = workflow if is_whole else typed_calls.call(workflow, *args, **options)
        if isinstance(workflow, str):
            call = typed_calls.with_described_options(call, args, named | options)
        if isinstance(workflow, str | Call):  # bad arguments would overwrite earlier valid ones
            await check_call(self._sender, call)
        # A built-in actor for each workflow type and id collects the calls, and answers with the
        # run's ids.
        workflow_id, run_id = await BuiltInActors(self._sender, DEBOUNCE_TYPE).update(
            f"{quote(call.name, safe='')}/{checked_name(id, 'debounce (its id)')}",
            "call",
            call.to_bytes(described=True, declared=True),
            checked_seconds("quiet", quiet),
            None if at_latest is None else checked_seconds("at_latest", at_latest),
        )
        return WorkflowHandle(self._sender, workflow_id, run_id, call.result_type)

    @overload
    def get_handle(self, id: str, run_id: str | None = None) -> WorkflowHandle[Any]: ...
    @overload
    def get_handle(
        self, id: str, run_id: str | None = None, *, result_type: type[R]
    ) -> WorkflowHandle[R]: ...
    @overload
    def get_handle(
        self, id: str, run_id: str | None = None, *, workflow: Callable[..., Awaitable[R]]
    ) -> WorkflowHandle[R]: ...
    def get_handle(
        self,
        id: str,  # noqa: A002 - the name in the public API
        run_id: str | None = None,
        *,
        result_type: Any = None,
        workflow: Any = None,
    ) -> WorkflowHandle[Any]:
        """Return a handle to the workflow id's current run, or to the run given by ``run_id``.

        This does not send a request, so a missing run is reported only when you use the handle.
        Results are plain values unless you give their type with ``result_type`` or
        ``workflow=ProcessOrder.run``.
        """
        if workflow is not None:
            result_type = definition_of(workflow).run.returns
        return WorkflowHandle(self._sender, id, run_id or "", result_type or Any)

    async def import_run(self, history: ExportedHistory | bytes) -> WorkflowHandle[Any]:
        """Import a closed run into this cluster from an export or its serialized bytes.

        The run keeps its ids, and none of its code is executed. The call is safe to repeat: it
        resumes an interrupted import, or finds the run that was already imported.

        Raises:
            InvalidInput: the run was open when it was exported.
            MalformedDataError: the export is damaged.
            AlreadyExists: another run has one of its ids.
        """
        plan = ImportPlan(history)
        # Until the run is complete, the cluster answers with the number of rows that it has.
        answer: Answer = Received(0)
        while isinstance(answer, Received):
            answer = await self._sender.change(plan.piece(answer.rows))
        run = expect(answer, Started)
        return WorkflowHandle(self._sender, run.workflow_id, run.run_id, Any)

    def select(
        self,
        *,
        type: Types = None,  # noqa: A002 - the name in the public API
        status: Statuses = None,
        failing: bool = False,
        id_prefix: str = "",
        started_since: datetime | None = None,
        started_before: datetime | None = None,
        closed_since: datetime | None = None,
        closed_before: datetime | None = None,
        attributes: Mapping[str, Attribute | Range] | None = None,
        version: int = 0,
        queue: Queue | str | None = None,
        paused: bool | None = None,
        parent: str | None = None,
        error_type: str | type[BaseException] | None = None,
        actors: bool | None = None,
        repaired: bool | None = None,
        unresolved: bool | None = None,
        waiting_in: Queue | str | None = None,
        running_in: Queue | str | None = None,
        key: str | None = None,
    ) -> Selection:
        """Select the runs that match all the given filters, so that you can count them or iterate
        over them. This does not send a request.

        ``type`` and ``status`` each take one value or several. ``failing`` selects open runs that
        are retrying a failed step. ``attributes`` values are compared as strings, so 3 equals "3".
        A value can also be a ``Range``. ``queue`` selects the runs that were started in that queue,
        regardless of their attributes.

        ``parent`` selects the children of the runs with this workflow id. ``error_type`` selects
        the runs that failed with exactly this class, alone or in an exception group. Its name may
        omit the module. With ``failing``, it selects the runs whose step last raised this class.

        ``actors`` selects only keyed actors if it is True, and excludes them if it is False.
        ``repaired`` does the same for the runs that did not complete, but whose retry did.
        ``unresolved`` does it for the failures that still need someone: the runs that failed or
        timed out, and their terminated or cancelled retries, unless they have been retried in turn
        or replaced by a later run with their id.

        ``waiting_in`` selects the runs that wait in this queue, or have a step that does.
        ``running_in`` selects those that hold its slots. ``key`` narrows both to one key.
        """
        if key is not None and waiting_in is None and running_in is None:
            raise InvalidInput("a search by key needs a queue: add waiting_in or running_in")
        is_term = isinstance(queue, QueueTerm)  # from a search, where it may mean an attribute
        name_of_queue: Callable[[object], str] = str if is_term else queue_name
        values, bounds = encode_conditions(attributes)
        criteria = Criteria(
            type_names(type),
            status_names(status),
            failing,
            id_prefix,
            moment_ns("started_since", started_since),
            moment_ns("started_before", started_before),
            moment_ns("closed_since", closed_since),
            moment_ns("closed_before", closed_before),
            values,
            version,
            paused=paused,
            queue="" if queue is None else name_of_queue(queue),
            or_attribute=is_term,
            bounds=bounds,
            parent=parent_id(parent),
            error_type=error_name(error_type),
            actors=actors,
            repaired=repaired,
            unresolved=unresolved,
            waiting_in="" if waiting_in is None else queue_name(waiting_in),
            running_in="" if running_in is None else queue_name(running_in),
            key=None if key is None else checked_key(key),
        )
        return Selection(self._sender, criteria)

    def get_bulk(self, id: str) -> BulkOperation:  # noqa: A002 - the name in the public API
        """Return a handle to a bulk operation started by any client. This does not send a
        request.
        """
        return BulkOperation(self.get_handle(id, result_type=BulkReport))

    def search(self, terms: str, *, now: datetime | None = None) -> Selection:
        """Like ``select``, but using the command line's filter syntax:
        ``"status=failed amount>=100 since=2h"``. Ages are relative to ``now``, which defaults to
        this machine's current time.
        """
        return self.select(**parse_terms(terms, now or wall_time()))

    async def versions(self) -> tuple[VersionUse, ...]:
        """Report which versions have open runs, which nodes execute those runs, and which nodes
        have each version's code.
        """
        body = SelectRuns(Criteria(), limit=0, count_max=0, versions=True)
        return version_uses(expect(await self._sender.read(body), SelectedRuns).versions)

    @overload
    def get_actor(self, actor: type[T], key: str) -> ActorHandle[T]: ...
    @overload
    def get_actor(self, actor: str, key: str) -> ActorHandle[Any]: ...
    def get_actor(self, actor: Any, key: str) -> ActorHandle[Any]:
        """Return a handle to a keyed actor, given its class or type name. This does not send a
        request.

        Raises:
            InvalidInput: the class is not an actor, or the key is not a string.
        """
        return ActorHandle(self.get_handle(actor_id(actor, key)))

    async def list(
        self,
        *,
        status: RunStatus | None = None,
        type: str | WorkflowType | None = None,  # noqa: A002 - the name in the public API
        limit: int = 100,
        offset: int = 0,
        failing: bool = False,
    ) -> RunPage:
        """Return a page of runs, newest first, and the total number of runs. With ``failing``,
        return only open runs that are retrying a failed step, along with those steps.
        """
        name = "" if type is None else typed_calls.workflow_name(type)
        wanted = "" if status is None else typed_calls.status_name(status)
        body = ListRuns(wanted, name, offset, limit, failing)
        return expect(await self._sender.read(body), RunPage)

    async def resolve(self, token: str, value: object = None) -> bool:
        """Resolve the promise that has this token. Only the first answer counts, so this returns
        False if the promise was already answered.

        Raises:
            InvalidInput: the value does not have the promise's type. The promise stays open.
            NotFound: there is no such promise.
            AlreadyClosed: the promise's run ended before the promise was answered.
        """
        workflow_id, key = parse_token(token)
        payload = payloads.for_request(payloads.encode_payload, value, None, "value of the promise")
        body = SettlePromise(workflow_id, "", key, payload)
        return expect(await self._sender.change(body), Done).changed

    async def resolve_json(self, token: str, value_json: str) -> bool:
        """Like ``resolve``, with the value as JSON. The node converts it to the promise's type."""
        workflow_id, key = parse_token(token)
        body = SettlePromiseJson(workflow_id, "", key, value_json)
        return expect(await self._sender.change(body), Done).changed

    async def reject(self, token: str, error: Exception) -> bool:
        """Like ``resolve``, but raise an error in the workflow code that awaits the promise."""
        workflow_id, key = parse_token(token)
        body = SettlePromise(workflow_id, "", key, failure=typed_calls.rejection(error))
        return expect(await self._sender.change(body), Done).changed

    def variable(self, name: str, type: type[T]) -> ClusterVariable[T]:  # noqa: A002
        """Return a handle to a replicated, cluster-wide variable. This does not send a request."""
        return ClusterVariable(self._sender, name, type)

    def events(self, *, after: Iterable[EventPlace] = (), from_now: bool = False) -> EventStream:
        """Stream the events of all runs indefinitely. Events from the same group arrive in commit
        order.

        A slow reader misses nothing. Each event comes from the group in which it happened. When a
        run moves to another group, its earlier events leave this stream; they stay in the run's own
        history (``WorkflowHandle.events``).

        Args:
            after: the position to continue from: ``places`` of an earlier stream.
            from_now: skip all past events.
        """
        return EventStream(self._sender, after, from_now=from_now)

    async def status(self) -> ClusterView:
        """Return the cluster's status as the contacted node sees it.

        Its ``problems`` are a tuple of ``Problem``: what is wrong in the whole cluster, and what to
        do about it. The contacted node asks the others about their workers and keys, and about the
        groups that it does not have. It waits at most a second for each of these answers.
        """
        return await self._sender.run(read_status)

    async def workers(self) -> WorkersView:
        """Return the connected ``workers``, and for each of the ``labels`` how many steps are
        running and waiting. The contacted node asks the others, and waits at most a second.
        """
        return expect(await self._sender.read(DescribeWorkers()), WorkersView)

    async def backup(
        self,
        url: "str | PathLike[str] | Store",
        *,
        keep: int | None = None,
        progress: Callable[[int, int], object] | None = None,
        blobs: "BlobLocations" = (),
        blob_grace: Span | None = None,
        dry_run: bool = False,
        take_over_blobs: bool = False,
    ) -> "Backup":
        """Back up the whole cluster to a directory or a bucket, such as ``"s3://bucket/orders"``.

        The backup is one consistent instant, and has everything that was acknowledged before this
        call. The cluster keeps working; its writes pause for at most 250 ms. This process writes
        the backup, so a directory is a path on this machine. The call takes as long as the data
        needs, and requires the role ``admin``.

        Args:
            url: where to store the backup.
            keep: afterwards, delete this cluster's backups at ``url`` except for this many of the
                newest. By default, all are kept.
            progress: called from time to time with the bytes stored so far and the total. If the
                loss of a node restarts the backup, the count starts again from 0.
            blobs: the ``Blobs`` or their URLs. Afterwards, their blobs are deleted if no kept
                backup refers to them. The result's ``warning`` says if that was not safe. A backup
                does not copy blobs.
            blob_grace: younger blobs are never deleted. The default is 7 days.
            dry_run: discard the new backup and delete nothing. The result's ``deleted`` and
                ``collected`` show what would have been deleted.
            take_over_blobs: declare that no other cluster uses ``blobs``. From then on, backups at
                ``url`` also delete blobs that clients, workers or the cluster before a restore have
                written. Otherwise they delete only blobs from steps on this cluster's nodes.

        Raises:
            Unavailable: a group has no majority, or the store cannot be reached. The message names
                the group or the store.
            ConfigurationError: the URL or the store's credentials are wrong.
            StorageFull: the store is full, or a node has no space for a temporary copy of its
                state.
            Refused: a node's version of flowactor does not support backups.
        """
        from flowactor.client.backups import taking as backups  # most programs never need it

        job = backups.BackgroundBackup(
            url,
            keep,
            progress,
            blobs=blobs,
            blob_grace=blob_grace,
            dry_run=dry_run,
            take_over_blobs=take_over_blobs,
        )
        try:
            while isinstance(report := await self._sender.run(job.next_report), tuple):
                job.report(*report)
            return report
        finally:
            job.cancel()

    async def manage(self, body: ManagementBody) -> Answer:
        """Apply an operation to the cluster itself, at most once. This accepts any operation from
        ``flowactor.placement.operations``; ``cluster`` has methods for the common ones.

        It raises the same errors as any other request that makes a change. If the management group
        refuses the operation, the error gives the reason.
        """
        return await self._sender.change(body)
