"""Opens what an earlier version stored: whole nodes on copies of its directories, in virtual time
that goes on where the nodes ended, over links in memory at the addresses they had.
"""

import io
import json
import lzma
import tarfile
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import trio
from attrs import frozen

import flowactor as fa
from flowactor.codec import records
from flowactor.limits import LEVEL
from flowactor.protocol.views import ClusterView
from flowactor.transport.memory import MemoryNetwork, MemoryTransport
from tests.cluster.harness import InlineDisk, SeededEntropy, TrioClock
from tests.waiting import until_async

DATA = Path(__file__).parent / "data"
KEYS = "keys.json"
"""The key file next to the directories of a cluster that encrypts."""
PATIENCE_SECONDS = 60
SETTLING_SECONDS = 2
"""For the work that a new level begins, such as reindexing dormant runs."""


@frozen(eq=False)
class Kept:
    """The directories of a cluster's nodes, and what the nodes said of all that they held.

    Attributes:
        now_ns: the wall clock when they ended.
        runs: each run as it was described, by its workflow id.
        view: the cluster as its first node saw it.
        variables: version and value of each, by its name.
        session: the frames of a client that made its changes last, as it sent and heard them.
    """

    folder: Path
    addresses: tuple[str, ...]
    now_ns: int
    view: ClusterView
    runs: dict[str, Any]
    variables: dict[str, tuple[int, object]]
    session: dict[str, list[bytes]]

    def directory(self, number: int) -> Path:
        return self.folder / f"node-{number}"


def unpack(name: str, folder: Path) -> Kept:
    """A fresh copy of the cluster ``name``, in ``folder``."""
    with tarfile.open(fileobj=io.BytesIO(lzma.decompress((DATA / name).read_bytes()))) as archive:
        archive.extractall(folder, filter="data")
    facts = json.loads((folder / "facts.json").read_text())
    runs = [records.decode(bytes.fromhex(run)) for run in facts["runs"]]
    return Kept(
        folder=folder,
        addresses=tuple(facts["addresses"]),
        now_ns=facts["now_ns"],
        view=records.decode(bytes.fromhex(facts["cluster"])),
        runs={run.workflow_id: run for run in runs},
        variables={name: tuple(held) for name, held in facts["variables"].items()},
        session={way: list(map(bytes.fromhex, said)) for way, said in facts["session"].items()},
    )


class LaterClock(TrioClock):
    """Trio's time, which begins at a certain moment of the wall clock."""

    def __init__(self, now_ns: int) -> None:
        super().__init__()
        self._offset_ns = now_ns - self.monotonic_ns()

    def now_ns(self) -> int:
        return self._offset_ns + self.monotonic_ns()


@frozen(eq=False)
class Opened:
    nodes: Sequence[fa.Node]
    network: MemoryNetwork

    @property
    def client(self) -> fa.Client:
        return self.nodes[0].client

    def digests(self) -> dict[int, set[tuple[int, bytes]]]:
        return digests(self.nodes)


def digests(nodes: Sequence[fa.Node]) -> dict[int, set[tuple[int, bytes]]]:
    """For each group, the applied index and the digest of the state on all nodes."""
    return {
        group: {(node.groups[group].applied, node.groups[group].machine.digest()) for node in nodes}
        for group in nodes[0].groups
    }


@asynccontextmanager
async def opened(kept: Kept, app: fa.App, now_ns: int = 0) -> AsyncIterator[Opened]:
    """All nodes of the cluster, running again at today's level: at once, or at a later moment."""
    network, clock = MemoryNetwork(), LaterClock(now_ns or kept.now_ns)
    zones = {node.address: node.zone for node in kept.view.nodes}
    async with AsyncExitStack() as stack:
        nodes = [
            await stack.enter_async_context(
                node_at(
                    kept.directory(number), app, network, clock, address, zones.get(address, "")
                )
            )
            for number, address in enumerate(kept.addresses, 1)
        ]
        await risen(nodes)
        await trio.sleep(SETTLING_SECONDS)
        yield Opened(nodes, network)


async def risen(nodes: Sequence[fa.Node]) -> None:
    """Return once every replica of an execution group follows today's rules."""

    def levels() -> set[int]:
        return {each.machine.level for node in nodes for key, each in node.groups.items() if key}

    await until(lambda: levels() == {LEVEL}, "the level has risen")


def node_at(
    directory: Path,
    app: fa.App,
    network: MemoryNetwork,
    clock: LaterClock,
    address: str,
    zone: str = "",
) -> fa.Node:
    """A node on this directory."""
    world = fa.World(
        clock=clock,
        entropy=SeededEntropy(directory.name),
        transport=MemoryTransport(network, address),
        disk=InlineDisk,
    )
    keys = None
    if (directory.parent / KEYS).exists():
        keys = directory.parent / KEYS
        keys.chmod(0o600)
    return fa.Node(app, fa.NodeConfig(data=directory, listen=address, keys=keys, zone=zone), world)


until = partial(until_async, seconds=PATIENCE_SECONDS, interval=0.05)
