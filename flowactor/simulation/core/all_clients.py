"""Creates the clients of a simulation at core depth, and hands each its acts."""

from collections.abc import Callable, Collection, Sequence
from functools import partial
from random import Random
from typing import Final

from flowactor.identity import RunId, SessionId
from flowactor.limits import NANOSECONDS
from flowactor.simulation import scenario
from flowactor.simulation.checks.clients import ObservedCall
from flowactor.simulation.checks.deliveries import Accepted
from flowactor.simulation.checks.features.answers import Observed
from flowactor.simulation.core.clients import CoreClient
from flowactor.simulation.core.cluster import CoreCluster
from flowactor.simulation.core.heap import Heap
from flowactor.simulation.scenario import Act
from flowactor.simulation.trace import Trace
from flowactor.workflow import App

PROBE: Final = 99
"""Number of the client that probes whether the cluster has recovered."""


class CoreClients:
    """All clients of a run. See ``run_phases.SimulatedClients``.

    Args:
        cluster: the nodes.
        app: the workflows.
        heap: virtual time.
        random: returns a random stream by name.
        trace: receives requests and answers.
    """

    def __init__(
        self,
        cluster: CoreCluster,
        app: App,
        heap: Heap,
        random: Callable[[str], Random],
        trace: Trace,
    ) -> None:
        self._cluster: Final = cluster
        self._app: Final = app
        self._heap: Final = heap
        self._random: Final = random
        self._trace: Final = trace
        self._numbered: Final[dict[int, CoreClient]] = {}

    def begin(self, acts: Sequence[Act]) -> None:
        """Create the clients, and schedule each act for its time."""
        for number in sorted({act.client for act in acts} | {PROBE}):
            self._numbered[number] = self._client(number)
        for act in acts:
            client = self._numbered[act.client]
            self._heap.post(round(act.at * NANOSECONDS), client.perform, act)

    def heal(self, nodes: Collection[int]) -> None:
        """From now on, send requests only to these nodes. The others may never answer."""
        for client in self._clients:
            client.heal(nodes)

    def probe(self, served: Callable[[], None], *, changes: bool) -> None:
        """Read a variable, and then call ``served``. With ``changes``, write the variable first."""
        client = self._numbered[PROBE]
        at = self._heap.now_ns / NANOSECONDS
        read = partial(client.perform, scenario.Read(at, "probe", PROBE), served)
        if changes:
            client.perform(scenario.Write(at, "probe", 1, PROBE), read)
        else:
            read()

    def _client(self, number: int) -> CoreClient:
        rng = self._random(f"client {number}")
        return CoreClient(number, self._cluster, self._app, self._heap, rng, self._trace)

    @property
    def _clients(self) -> Collection[CoreClient]:
        return self._numbered.values()

    @property
    def waiting(self) -> int:
        """The number of requests that are neither answered nor given up."""
        return sum(client.waiting for client in self._clients)

    @property
    def operations(self) -> list[ObservedCall]:
        """All calls on variables."""
        return [operation for client in self._clients for operation in client.operations]

    @property
    def acknowledged(self) -> list[tuple[SessionId, int]]:
        """The acknowledged changes, as (session, request number)."""
        return [command for client in self._clients for command in client.acknowledged]

    @property
    def started(self) -> dict[str, RunId]:
        """The run id of each acknowledged start, by workflow id."""
        return {name: run for client in self._clients for name, run in client.started.items()}

    @property
    def accepted(self) -> list[Accepted]:
        """All acknowledged signals and cancellation requests."""
        return [act for client in self._clients for act in client.accepted]

    @property
    def calls(self) -> list[Observed]:
        """The calls that the clients have recorded for the checkers, such as updates."""
        return [call for client in self._clients for call in client.calls]
