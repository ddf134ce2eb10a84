"""Clusters that a release has left at an old level, for the tests of single features.

A test module describes the past in a function with ``@recording``. ``make_recordings.py`` runs that
function once with the released code, and stores the directories. The test continues from them::

    @recording(APP, level=5)
    async def parked_transfer(c): ...

    async with parked_transfer.upgraded(tmp_path) as c: ...
"""

import json
import tarfile
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio
from attrs import frozen

import flowactor as fa
from flowactor.limits import LEVEL
from tests.cluster.harness import Cluster, cluster
from tests.released.opening import DATA, risen

Record = Callable[[Cluster], Awaitable[object]]


@frozen
class Recording:
    """``record`` fills a cluster at ``level``. It may return a JSON value for the test."""

    name: str
    record: Record
    app: fa.App
    level: int
    options: dict[str, Any]

    @property
    def archive(self) -> Path:
        return DATA / "recordings" / f"{self.name}.tar.xz"

    def facts(self) -> dict[str, Any]:
        """The virtual ``seconds`` at which the nodes stopped, and the ``result`` of ``record``."""
        with tarfile.open(self.archive) as archive:
            return json.load(archive.extractfile("facts.json"))

    def unpack(self, folder: Path) -> Path:
        """Returns the directory of the first node."""
        with tarfile.open(self.archive) as archive:
            archive.extractall(folder, filter="data")
        return folder / "node-1-life-0"

    @asynccontextmanager
    async def upgraded(
        self, folder: Path, apps: object = None, **options: object
    ) -> AsyncIterator[Cluster]:
        """Start today's nodes on the stored directories, and wait until the level has risen."""
        self.unpack(folder)
        await trio.sleep_until(self.facts()["seconds"])
        options = self.options | {"level": LEVEL, "seed": 2} | options
        async with cluster(folder, apps or self.app, **options) as c:
            await risen([c.node(number) for number in c.running])
            yield c


def recording(
    app: fa.App, level: int, size: int = 1, name: str = "", **options: object
) -> Callable[[Record], Recording]:
    """The options are those of ``cluster``. The archive is named after the function by default."""

    def decorate(record: Record) -> Recording:
        return Recording(name or record.__name__, record, app, level, options | {"size": size})

    return decorate
