"""All clients of a run at core depth."""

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
        """See ``SimulatedClients``."""
        for number in sorted({act.client for act in acts} | {PROBE}):
            self._numbered[number] = self._client(number)
        for act in acts:
            client = self._numbered[act.client]
            self._heap.post(round(act.at * NANOSECONDS), client.perform, act)

    def heal(self, nodes: Collection[int]) -> None:
        """See ``SimulatedClients``."""
        for client in self._clients:
            client.heal(nodes)

    def probe(self, served: Callable[[], None], *, changes: bool) -> None:
        """See ``WaitingClients``."""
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
        """See ``WaitingClients``."""
        return sum(client.waiting for client in self._clients)

    @property
    def operations(self) -> list[ObservedCall]:
        """See ``WaitingClients``."""
        return [operation for client in self._clients for operation in client.operations]

    @property
    def acknowledged(self) -> list[tuple[SessionId, int]]:
        """See ``WaitingClients``."""
        return [command for client in self._clients for command in client.acknowledged]

    @property
    def started(self) -> dict[str, RunId]:
        """See ``WaitingClients``."""
        return {name: run for client in self._clients for name, run in client.started.items()}

    @property
    def accepted(self) -> list[Accepted]:
        """See ``WaitingClients``."""
        return [act for client in self._clients for act in client.accepted]

    @property
    def calls(self) -> list[Observed]:
        """See ``WaitingClients``."""
        return [call for client in self._clients for call in client.calls]
