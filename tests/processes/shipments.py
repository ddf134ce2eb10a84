"""Work for a cluster of 0.3.0 or later that is upgraded: the outbox, blobs, workers,
checkpoints, ``once`` and actors, all in each run.

Both versions of flowactor run this file, so it uses only what that release has.
"""

import itertools
import secrets
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

import sqlalchemy as sa
import trio
from sqlalchemy.orm import Session

import flowactor as fa
from flowactor.ext.sqlalchemy import Database
from tests.processes.errands import insist
from tests.processes.outside import Outside, moment

FOLDER = Outside.of_this_process().folder
METADATA = sa.MetaData()
CHARGES = sa.Table("charges", METADATA, sa.Column("shipment", sa.Text))
ENGINE = sa.create_engine(f"sqlite:///{FOLDER}/shop.db", connect_args={"timeout": 60})
DB = Database(ENGINE, METADATA)
FILES = fa.Blobs(FOLDER / "blobs")


async def new_number() -> str:
    return secrets.token_hex(8)


@fa.step(on="printer", retry=fa.RetryPolicy(initial_interval=0.02))
async def print_label(address: fa.Blob[str]) -> fa.Blob[str]:
    """Every attempt notes the tracking number that it got. The first one then fails."""
    number = await fa.compute("tracking number", new_number)
    async with await trio.open_file(FOLDER / "numbers", "a") as numbers:
        await numbers.write(f"{fa.step_info().workflow_id} {number}\n")
    if fa.step_info().attempt == 1:
        raise ConnectionError("the printer is jammed")
    return await FILES.put(f"{await FILES.get(address)} {number}")


@fa.step
@DB.once
def charge(session: Session, shipment: str) -> None:
    session.execute(CHARGES.insert().values(shipment=shipment))


@fa.actor(idle=0.2)
@dataclass
class Depot:
    name: str
    shipped: fa.Log[str] = field(default_factory=fa.Log)

    @fa.update
    def accept(self, shipment: str) -> None:
        self.shipped.append(shipment)

    @fa.query
    def content(self) -> list[str]:
        return list(self.shipped)


@fa.step
async def read_label(label: fa.Blob[str]) -> str:
    return await FILES.get(label)


@fa.workflow
async def send(shipment: str, address: fa.Blob[str]) -> str:
    label = await print_label(address)
    await charge(shipment)
    await fa.get_actor(Depot, "main").update(Depot.accept, shipment)
    return await read_label(label)


APP = fa.App([send, print_label, Depot, DB.relay], schedules=[DB.schedule], loop="trio")


def commit_start(shipment: str) -> None:
    address = FILES.put_sync(shipment)
    with Session(ENGINE) as session, session.begin():
        DB.start(session, fa.call(send, shipment, address), id=shipment)


class Load:
    """A worker, and one client's shipments. It notes ``committed ID`` for each start."""

    def __init__(self, client: fa.Client, name: str, note: Callable[[str], None]) -> None:
        self._client = client
        self._name = name
        self._note = note
        self.is_over = False

    async def repeat(self) -> None:
        METADATA.create_all(ENGINE)  # today's version adds its tables to those of the release
        nodes = ",".join(node.address for node in (await insist(self._client.status)).nodes)
        async with fa.Worker(fa.App([print_label], loop="trio"), nodes):
            for number in itertools.count():
                if self.is_over:
                    return
                shipment = f"{self._name}-{number}"
                await trio.to_thread.run_sync(commit_start, shipment)
                self._note(f"committed {shipment}")
                await self._wait_for(shipment)

    async def _wait_for(self, shipment: str) -> None:
        while True:
            await insist(lambda: self._client.execute(DB.relay.run))
            with suppress(fa.NotFound):
                await insist(self._client.get_handle(shipment).wait)
                return
            await moment(0.1)
