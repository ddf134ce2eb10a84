"""Many cases in one cluster of processes, which go through the same kills."""

import math
import signal

import trio

import flowactor as fa
from tests.processes.cluster import ASK_SECONDS, Cluster, leader_of_runs, moment
from tests.waiting import until_async

KILLS = 3
OUTAGE_SECONDS = 3
CASES_SECONDS_MAX = 200


async def busy_leader(cluster: Cluster) -> int:
    """Like ``Cluster.leader``, but it asks one node, and waits longer."""
    alive = [number for number, node in cluster.nodes.items() if node.is_alive]
    async with cluster.client(*alive, request_timeout=CASES_SECONDS_MAX) as client:
        with cluster.awaiting("a leader of the runs", CASES_SECONDS_MAX):
            view = await until(client.status, lambda view: leader_of_runs(view) in alive)
    return leader_of_runs(view)


class Kills:
    """``kill -9`` of the leader, of the next leader, and then of all nodes at once. So the owner
    of every run dies, too. The first kill waits until each case has asked for one.
    """

    def __init__(self, cluster: Cluster, cases: int) -> None:
        self.cluster = cluster
        self.are_over = trio.Event()
        self._cases = cases
        self._ready: set[trio.lowlevel.Task] = set()
        self._coming = [trio.Event() for _ in range(KILLS)]

    async def coming(self, number: int) -> None:
        """Wait until right before this kill, counted from 0. It hits what the case does next."""
        self._ready.add(trio.lowlevel.current_task())
        await self._coming[number].wait()

    async def over(self) -> None:
        """Wait until all nodes are back from the last kill."""
        await self.coming(0)
        await self.are_over.wait()

    async def carry_out(self) -> None:
        cluster = self.cluster
        while len(self._ready) < self._cases:
            await moment(ASK_SECONDS)
        for coming in self._coming[:-1]:
            leader = await busy_leader(cluster)
            coming.set()
            await moment(0.02)
            cluster.nodes[leader].kill()
            await busy_leader(cluster)
            await moment(1)  # for its lease to end, so that its runs move
            cluster.start()
            await moment(0.5)
        self._coming[-1].set()
        await moment(0.02)
        cluster.end(signal.SIGKILL)
        await moment(OUTAGE_SECONDS)
        cluster.start()
        await busy_leader(cluster)
        self.are_over.set()


async def side_by_side(cluster: Cluster, app: str, *cases) -> None:
    """Run each ``case(client, kills)``. The client begins at the node that dies first."""
    cluster.start(app=app)
    await cluster.settle()
    leader, kills = await busy_leader(cluster), Kills(cluster, len(cases))
    order = sorted(cluster.nodes, key=lambda number: number != leader)
    async with cluster.client(*order, request_timeout=CASES_SECONDS_MAX) as client:

        async def run(case) -> None:
            with cluster.awaiting(f"the end of {case}", CASES_SECONDS_MAX):
                await case(client, kills)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(kills.carry_out)
            for case in cases:
                nursery.start_soon(run, case)


async def until(ask, condition):
    """The first answer of ``ask()`` that meets the condition. The caller's deadline bounds this."""
    return await until_async(ask, accepts=condition, seconds=math.inf, interval=0.1)


async def is_queued(run: fa.WorkflowHandle) -> bool:
    repair = (await run.describe()).repair
    return bool(repair and repair.queued_in)
