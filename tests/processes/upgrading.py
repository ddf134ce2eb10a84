"""A cluster under load whose nodes change their version, and what is compared of them."""

import math
import signal
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from attrs import define, frozen

import flowactor as fa
from flowactor.codec.payloads.api import payload_to_json
from tests.processes.cluster import ASK_SECONDS, Cluster, assert_recorded_once
from tests.processes.errands import COUNTER
from tests.processes.nodes import NodeProcess, Starter
from tests.processes.outside import FOLDER, moment
from tests.processes.versions import Version
from tests.waiting import until_async

PATIENCE_SECONDS = 60.0
"""For a node that shares two cores with many others."""
MISSED_ENTRIES = 150
"""More than the others keep in their logs for a node that is away."""
FACTS_EACH = 10
"""So much is acknowledged to each client before the next node ends."""


class Noted(NamedTuple):
    """A digest of a group's state: which version noted it on which node, at which level."""

    version: str
    node: int
    level: int
    digest: str


@frozen
class Digests:
    """What the nodes noted, by group and index."""

    at: dict[tuple[int, int], set[Noted]]

    @classmethod
    def of(cls, folder: Path) -> "Digests":
        at = defaultdict(set)
        for path in folder.glob("data-*.*"):
            for line in path.read_text().split("\n")[:-1]:  # a node may be writing the last line
                group, index, level, digest = line.split()
                node = int(path.stem.removeprefix("data-"))
                noted = Noted(path.suffix[1:], node, int(level), digest)
                at[int(group), int(index)].add(noted)
        return cls(at)

    def differing(self) -> list[tuple[tuple[int, int], list[Noted]]]:
        """Where two states of one group at one index were not the same, the first place first."""
        return [
            (place, sorted(noted))
            for place, noted in sorted(self.at.items())
            if len({each.digest for each in noted}) > 1
        ]

    def compared(self, level: int, *versions: str) -> int:
        """How many states of execution groups at this level were noted by several nodes, and by all
        these versions.
        """
        return sum(
            len({each.node for each in noted}) > 1
            and {each.version for each in noted} >= {*versions}
            and {each.level for each in noted} == {level}
            for (group, _), noted in self.at.items()
            if group
        )

    def reached(self, node: int = 0) -> dict[int, int]:
        """The highest index of each execution group that was noted, by this node or by anybody."""
        reached: dict[int, int] = {}
        for (group, index), noted in self.at.items():
            if group and (not node or node in {each.node for each in noted}):
                reached[group] = max(reached.get(group, 0), index)
        return reached

    def replicas(self, *levels: int) -> set[tuple[int, int]]:
        """The execution groups, with each node that noted one of these levels."""
        return {
            (group, each.node)
            for (group, _), noted in self.at.items()
            for each in noted
            if group and each.level in levels
        }


@define
class Upgrade:
    """A cluster, and a client of each version that runs errands in it all the time."""

    folder: Path
    cluster: Cluster
    clients: dict[str, NodeProcess]

    # -- life -------------------------------------------------------------------------------------

    def start(self, version: Version) -> None:
        """Start all nodes, then the clients."""
        for node in self.cluster.nodes.values():
            node.starter = version.node
        self.cluster.start()
        assert {node.ready["code"] for node in self.cluster.nodes.values()} == {version.code}
        for client in self.clients.values():
            client.start()

    async def restart(self, number: int, version: Version, how: int, *, missing: int = 0) -> None:
        """End a node, start it with this version, and wait until everybody has gone on for a while:
        the clients, and the node with what the others have applied. In between the others apply so
        many entries of the first group as are ``missing`` then.
        """
        node = self.cluster.nodes[number]
        node.send(how)
        code = node.wait_end(PATIENCE_SECONDS)
        assert code == (0 if how == signal.SIGTERM else -how), node.last_lines()
        goal = self.digests().reached()[1] + missing
        await self.until("the others go on", lambda: self.digests().reached()[1] >= goal)
        reached, facts = self.digests().reached(), self.facts()
        node.starter = version.node
        node.start()
        assert node.ready["code"] == version.code

        def gone_on() -> bool:
            here = self.digests().reached(number)
            has_caught_up = all(here.get(group, 0) > index for group, index in reached.items())
            return has_caught_up and self.has_gone_on(facts)

        await self.until(f"all go on with node {number} on the {version.name} version", gone_on)

    async def lead(self, number: int) -> None:
        """Have this node lead all groups, if it can just now."""
        async with self.cluster.client(number) as client:
            for group in (view.group for view in (await client.status()).groups):
                with suppress(fa.WorldError):
                    await client.cluster.transfer(group, number)

    async def move(self, slots: Sequence[int], to: int) -> None:
        """Have a group take over these slots, with all runs there. Returns once that has begun."""
        with self.cluster.awaiting(f"slots move to group {to}", PATIENCE_SECONDS):
            async with self.cluster.client() as client:
                while True:
                    # It is refused while the group is new, or others are on their way.
                    with suppress(fa.FlowactorError):
                        await client.cluster.move(slots, to)
                        return
                    await moment(ASK_SECONDS)

    async def work_at(self, level: int, version: Version) -> dict[str, list[str]]:
        """Wait until all groups have reached this level and have done some work there. Returns what
        had been acknowledged when they reached it.
        """
        await self.until(
            "all groups have reached the new level",
            lambda: self.digests().replicas(level) == self.digests().replicas(*range(1, level + 1)),
        )
        since = self.facts()
        await self.until(
            "work at the new level",
            lambda: self.digests().compared(level, version.name) > 20 and self.has_gone_on(since),
        )
        return since

    def finish(self) -> None:
        """Let the clients end what they have begun."""
        for client in self.clients.values():
            client.send(signal.SIGTERM)
        for client in self.clients.values():
            assert client.wait_end(PATIENCE_SECONDS) == 0, client.last_lines()

    # -- looking ----------------------------------------------------------------------------------

    def digests(self) -> Digests:
        return Digests.of(self.folder)

    def facts(self) -> dict[str, list[str]]:
        """What was acknowledged to each client."""
        return {
            name: client.log.with_suffix(".out").read_text().splitlines()
            for name, client in self.clients.items()
        }

    def has_gone_on(self, since: dict[str, list[str]]) -> bool:
        """Whether enough was acknowledged to each client since then."""
        for client in self.clients.values():
            assert client.is_alive, client.last_lines()
        return all(
            len(facts) >= len(since[name]) + FACTS_EACH for name, facts in self.facts().items()
        )

    async def until(self, what: str, condition: Callable[[], bool]) -> None:
        with self.cluster.awaiting(what, PATIENCE_SECONDS):
            await until_async(condition, interval=ASK_SECONDS, seconds=math.inf)


@contextmanager
def upgrade_of(folder: Path, starter: Starter, both: Sequence[Version]) -> Iterator[Upgrade]:
    """A cluster, and a client of each version; nothing has been started."""
    cluster = Cluster(folder, starter)
    everybody = ",".join(cluster.addresses.values())
    clients = {
        version.name: NodeProcess(
            ["--connect", everybody, "--name", version.name],
            folder / f"client-{version.name}.log",
            environment={FOLDER: str(folder)},
            starter=version.client,
        )
        for version in both
    }
    try:
        yield Upgrade(folder, cluster, clients)
    finally:
        for client in clients.values():
            client.close()
        cluster.close()


async def account(cluster: Cluster, client: fa.Client, facts: list[str], risen: int) -> None:
    """Find all that was acknowledged in the cluster, each thing once. The code of runs that were
    started after the first ``risen`` facts was given each word.
    """
    told: dict[str, list[str]] = {}
    endings: dict[str, str] = {}
    late = set()
    for number, fact in enumerate(facts):
        match fact.split():
            case "started", run_id:
                told[run_id] = []
                if number >= risen:
                    late.add(run_id)
            case "told", run_id, word:
                told[run_id].append(word)
            case "cancelled" | "terminated" as how, run_id:
                endings[run_id] = how
    for run_id, words in told.items():
        run = client.get_handle(run_id)
        ended = await run.wait(PATIENCE_SECONDS)
        assert ended.status.value == endings.get(run_id, "completed")
        events = [event for event in await run.history() if event.kind == "signal_received"]
        heard = [payload_to_json(event.payload)[0] for event in events]
        assert len({*heard}) == len(heard), f"{run_id} heard twice: {heard}"
        assert {*words} <= {*heard}, f"{run_id} never heard {set(words) - set(heard)}"
        if run_id not in endings:
            given = await run.result()
            assert given == heard[: len(given)]
            assert run_id not in late or given == heard, f"{run_id} ended without the last words"
        await assert_recorded_once(cluster, run)


async def account_additions(client: fa.Client, facts: list[str]) -> None:
    """The counter has each addition once."""
    added, maybe = facts.count("added"), facts.count("maybe")
    assert added <= await client.variable(COUNTER, int).get() <= added + maybe
