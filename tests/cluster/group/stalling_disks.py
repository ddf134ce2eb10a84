"""Disks that hang until the test releases them, and a way to give one node a special disk."""

from collections import deque
from functools import partial

from attrs import Factory, define

from flowactor.storage import DirectoryDisk
from flowactor.storage.workers import InlineWorker
from tests.cluster.harness import InlineDisk


@define
class Stall:
    """A disk that can hang. Jobs wait until it is released."""

    hangs: bool = False
    waiting: deque = Factory(deque)

    def release(self):
        self.hangs = False
        while self.waiting:
            self.waiting.popleft()()


class StallingWorker(InlineWorker):
    def __init__(self, stall):
        super().__init__()
        self._stall = stall

    def submit(self, job, done):
        if self._stall.hangs:
            self._stall.waiting.append(partial(super().submit, job, done))
        else:
            super().submit(job, done)


class StallingDisk(DirectoryDisk):
    def __init__(self, path, stall):
        super().__init__(path)
        self._stall = stall

    def worker(self, name):
        return StallingWorker(self._stall) if name.endswith("log") else InlineWorker()


def on_node(number, special):
    """Returns a disk factory: ``special(path)`` for the first process of this node, and a healthy
    disk otherwise.
    """
    name = f"node-{number}-life-0"
    return lambda path: special(path) if path.name == name else InlineDisk(path)
