"""Collects what each node knows by itself: its logs, clock, disk, keys, workers and readiness."""

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Final

import trio
from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.cluster.api.node_checks import NodeChecks
from flowactor.cluster.runs.recent_logs import RecentLogs
from flowactor.cluster.workers.connected import WorkerPool
from flowactor.errors import FlowactorError
from flowactor.identity import NodeId
from flowactor.ports import Clock
from flowactor.protocol.inspection import (
    DescribeHosts,
    Hosts,
    HostView,
    Inspection,
    MetricsPage,
    ReadLogs,
    ReadMetrics,
    RunLogs,
    newest_lines,
)
from flowactor.protocol.key_views import DescribeKeys, KeysView, NodeKeys
from flowactor.protocol.node_checks import CheckReady, CheckSafeToStop
from flowactor.protocol.peers import Peers
from flowactor.protocol.requests import Answer, Request
from flowactor.protocol.worker_views import (
    DescribeWorkers,
    Overload,
    ProcessWait,
    WorkersView,
    joined,
)
from flowactor.steps import Slots
from flowactor.steps.backlog import overload_of

_ANSWER_SECONDS: Final = 1.0
"""A frozen node must not delay the answer for long: the caller may be looking for that node."""


@frozen(eq=False)
class Inspector:
    """Answers the requests of ``protocol.inspection``.

    Args:
        version: the flowactor version.
        disk: returns the bytes of the data directory, those free on its disk, and all of them. It
            blocks. None: there is no real disk.
        keys: describes the node's encryption keys.
        metrics: returns the metrics of this process.
    """

    _node: NodeId
    _version: str
    _clock: Clock
    _logs: RecentLogs
    _disk: Callable[[], tuple[int, int, int]] | None
    _checks: NodeChecks
    _workers: WorkerPool
    _slots: Slots
    _keys: Callable[[], NodeKeys]
    _metrics: Callable[[], Awaitable[str]]

    async def answer(
        self, request: Request, body: Inspection, nodes: Iterable[NodeId], peers: Peers
    ) -> Answer:
        """Join the answers of this node and, if the request wants that, of all ``nodes``."""
        if isinstance(body, CheckReady | CheckSafeToStop):
            # A relayed check (``hops`` above 0) covers only this process, or the processes of a
            # machine would ask each other forever.
            return await self._checks.check(body, whole_machine=not request.hops)
        if isinstance(body, ReadMetrics):
            return MetricsPage(await self._metrics())
        answers: dict[NodeId, Answer] = {}
        wanted_nodes = sorted({self._node, *(nodes if body.everywhere else ())})
        is_routine = isinstance(body, DescribeWorkers | DescribeKeys)

        async def ask(node: NodeId) -> None:
            with suppress(FlowactorError):
                sent_ns = self._clock.now_ns()
                if node == self._node:
                    answer = await self._own(body)
                else:
                    onward = evolve(request, body=evolve(body, everywhere=False))
                    answer = await peers.relay(node, onward)
                answers[node] = _compared(answer, sent_ns, self._clock.now_ns())

        to_ask = wanted_nodes
        if is_routine:  # every status asks for these, and must not wait for a dead node
            await ask(self._node)
            to_ask = [node for node in wanted_nodes if node != self._node and peers.is_alive(node)]
        if to_ask:
            with trio.move_on_after(_ANSWER_SECONDS):
                async with trio.open_nursery() as nursery:
                    for node in to_ask:
                        nursery.start_soon(ask, node)
        by_node = [(node, answers.get(node)) for node in wanted_nodes]
        if isinstance(body, ReadLogs):
            return _joined_logs(by_node)
        if isinstance(body, DescribeWorkers):
            views = [each for _, each in by_node if isinstance(each, WorkersView)]
            silent = tuple(node for node, each in by_node if not isinstance(each, WorkersView))
            return joined(views, silent)
        if isinstance(body, DescribeKeys):
            key_views = [each for _, each in by_node if isinstance(each, KeysView)]
            return KeysView(tuple(keys for view in key_views for keys in view.nodes))
        host_views = [each for _, each in by_node if isinstance(each, Hosts)]
        return Hosts(tuple(host for view in host_views for host in view.hosts))

    async def _own(self, body: ReadLogs | DescribeHosts | DescribeWorkers | DescribeKeys) -> Answer:
        if isinstance(body, DescribeKeys):
            return KeysView((self._keys(),))
        if isinstance(body, DescribeWorkers):
            overload = overload_of(self._slots)
            overloads = () if overload is None else (Overload(self._node, *overload),)
            view = self._workers.view(self._node)
            own = (ProcessWait(f"node {self._node}", *each) for each in self._slots.process_waits())
            return evolve(view, overloads=overloads, process_waits=(*own, *view.process_waits))
        if isinstance(body, ReadLogs):
            return RunLogs(self._logs.of(body.run_id, body.workflow_type))
        sizes = (0, 0, 0)
        if self._disk is not None:
            sizes = await trio.to_thread.run_sync(self._disk, abandon_on_cancel=True)
        return Hosts((HostView(self._node, self._version, self._clock.now_ns(), *sizes),))


def _compared(answer: Answer, sent_ns: int, received_ns: int) -> Answer:
    """Fill in how far the answering node's clock is ahead of this node's clock.

    A clock that agrees with ours reports a time between ``sent_ns`` and ``received_ns``. Only the
    distance outside that interval counts, so network delay is not mistaken for clock skew.
    """
    if not isinstance(answer, Hosts):
        return answer
    return Hosts(
        tuple(
            evolve(host, ahead_ns=host.wall_ns - min(max(host.wall_ns, sent_ns), received_ns))
            for host in answer.hosts
        )
    )


def _joined_logs(answers: list[tuple[NodeId, Answer | None]]) -> RunLogs:
    """Nodes that share a process have the same lines, which are shown once."""
    return RunLogs(
        newest_lines(x for _, each in answers if isinstance(each, RunLogs) for x in each.lines),
        tuple(node for node, answer in answers if not isinstance(answer, RunLogs)),
    )
