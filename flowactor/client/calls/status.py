"""Collects the status of a cluster, with requests that the contacted node's version knows."""

import trio
from attrs import evolve

from flowactor.client.connection.request_sender import RequestSender, expect
from flowactor.concurrency import single_error
from flowactor.machine.level import WORKERS
from flowactor.protocol.key_views import DescribeKeys, KeysView
from flowactor.protocol.requests import Answer, DescribeCluster
from flowactor.protocol.views import ClusterView
from flowactor.protocol.worker_views import DescribeWorkers, WorkersView


async def read_status(sender: RequestSender) -> ClusterView:
    """Runs in the event loop of the channel, so that all requests share one switch of threads."""
    view = expect(await sender.send_read(DescribeCluster(), 0), ClusterView)
    if view.level >= WORKERS:
        answers: dict[type, Answer] = {}

        async def ask(body: DescribeKeys | DescribeWorkers) -> None:
            answers[type(body)] = await sender.send_read(body, 0)

        with single_error():
            async with trio.open_nursery() as nursery:  # each waits for the slowest node
                nursery.start_soon(ask, DescribeKeys())
                await ask(DescribeWorkers())
        keys = expect(answers[DescribeKeys], KeysView)
        view = evolve(view, workers=expect(answers[DescribeWorkers], WorkersView), keys=keys)
    local = {each.group for each in view.groups}
    if all(each.group in local for each in view.placements):
        return view
    whole = expect(await sender.send_read(DescribeCluster(everywhere=True), 0), ClusterView)
    return evolve(
        view,
        nodes=whole.nodes,
        runs_open=whole.runs_open,
        placements=whole.placements,
        remote_groups=tuple(each for each in whole.groups if each.group not in local),
    )
