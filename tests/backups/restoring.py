"""Restores a backup, and starts the nodes of the restored cluster."""

from contextlib import closing

import flowactor as fa
from flowactor.backups.restore import restore_backup
from flowactor.transport.memory import MemoryTransport
from tests.cluster.harness import InlineDisk, SeededEntropy, TrioClock


@fa.workflow
class Waiter:
    def __init__(self) -> None:
        self.word = ""

    async def run(self, prefix: str) -> str:
        await fa.wait_condition(lambda: self.word != "")
        return prefix + self.word

    @fa.signal
    def say(self, word: str) -> None:
        self.word = word


APP = fa.App([Waiter])


def restore(store, backup, disk, **options):
    with closing(disk):
        return restore_backup(
            store, backup, disk, address="new:1", entropy=SeededEntropy("new"), now_ns=1, **options
        )


def new_node(network, folder, number, app=APP):
    address = f"new:{number}"
    join = () if number == 1 else ("new:1",)
    config = fa.NodeConfig(data=folder / str(number), listen=address, join=join, insecure=True)
    world = fa.World(
        clock=TrioClock(),
        entropy=SeededEntropy(address),
        transport=MemoryTransport(network, address),
        disk=InlineDisk,
        warm_seconds=0,
    )
    return fa.Node(app, config, world)
