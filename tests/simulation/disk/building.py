"""Helpers for disk tests: a device with its own event queue, and processes that use it."""

from heapq import heappop, heappush
from random import Random

from flowactor.errors import StoragePoisoned, WorldError
from flowactor.identity import ClusterId, NodeId
from flowactor.ports import RowWrite
from flowactor.simulation.disk.device import Device
from flowactor.simulation.disk.disk import SimulatedDisk
from flowactor.storage import (
    LogStore,
    LogWriter,
    StateStore,
    open_identity,
    remove_leftovers,
)
from tests.storage.building import (
    EVERYTHING,
    ONE,
    TABLES,
    TWO,
    StoppedClock,
    entries,
    run_row,
    state,
    write,
)

HERE = ClusterId("orders")


class HeapEventQueue:
    """Virtual time with a heap of events."""

    def __init__(self):
        self.now_ns = 0
        self._heap, self._number = [], 0

    def at(self, due_ns, action):
        self._number += 1
        heappush(self._heap, (max(due_ns, self.now_ns), self._number, action))

    def run(self, seconds=float("inf")):
        """Run all events within this time, or until none is left."""
        end_ns = self.now_ns + seconds * 1e9
        while self._heap and self._heap[0][0] <= end_ns:
            self.now_ns, _, action = heappop(self._heap)
            action()
        if seconds < float("inf"):
            self.now_ns = int(end_ns)


class MishapDevice(Device):
    """A copy of ``base`` that suffers a mishap after operation ``number`` (from 1).

    Attributes:
        acknowledged: what the process was told so far; set by the test script.
        left: the device at the moment of the mishap; None if that was not reached.
        promised: what was acknowledged by then.
    """

    def __init__(self, base, number, mishap):
        super().__init__(Random(number))
        self.files.update((name, file.copy()) for name, file in base.files.items())
        self.acknowledged, self.left, self.promised = [], None, []
        self._number, self._mishap = number, mishap

    def _operated(self):
        super()._operated()
        self._number -= 1
        if self._number == 0:
            self.left, self.promised = self.copy(Random(0)), list(self.acknowledged)
            self._mishap(self)


def make_device(seed=1):
    return Device(Random(seed))


def make_disk(device, event_queue=None, where="node 1"):
    return SimulatedDisk(device, event_queue or HeapEventQueue(), StoppedClock(), where)


def recover(device):
    """Recover the device as a starting node does. Returns the logs found."""
    disk = make_disk(device)
    try:
        store = LogStore.open(disk)
        try:
            starts = {group: store._tail(group).start.index for group in (ONE, TWO)}
            return {group: store.recover(group, at, EVERYTHING) for group, at in starts.items()}
        finally:
            store.close()
    finally:
        disk.close()


def found_on(device):
    """What a starting node would find, without changing the device."""
    return recover(device.copy(Random(0)))


def rows_at(index):
    """The rows of ``TABLES`` after applying ``index``; different for each index."""
    if index == 0:
        return []
    counter = ("counter", 0, "open", b"%d" % index)
    return [counter, *(("run", i, "open", b"x") for i in range(max(1, index - 2), index + 1))]


def rows_changed_by(index):
    return [
        run_row("counter", 0, data=b"%d" % index),
        run_row("run", index),
        RowWrite("runs", ("run", index - 3), None),
    ]


class Life:
    """A process with log, state and identity on a device, and continuous work.

    ``promised`` describes what the next process must find: one of ``logs[acknowledged:]`` in both
    groups, and a state of at least ``durable_index``.
    """

    def __init__(self, device, random, event_queue=None):
        self.device, self.random = device, random
        self.event_queue = event_queue or HeapEventQueue()
        self.told, self.dead = [], False
        self.disk = make_disk(device, self.event_queue)
        self.identity = open_identity(self.disk, HERE, NodeId(1), 7, {"peers": "a"})
        store = LogStore.open(self.disk)
        remove_leftovers(self.disk, store.generations())
        self.copied = 0
        self.writer = LogWriter(store, self.disk.worker("log"), StoppedClock(), self.told.append)
        self.state_worker = self.disk.worker("state")
        self.state = StateStore(
            self.disk, ONE, TABLES, self.state_worker, on_failure=self.told.append
        )
        assert self.state.scan("runs") == rows_at(self.state.applied_index)
        self.restored = {
            group: store.recover(group, applied, EVERYTHING)
            for group, applied in ((ONE, self.state.applied_index), (TWO, 0))
        }
        self.applied = self.state.applied_index
        self.term = 1 + max(found.hard_state.term for found in self.restored.values())
        self.log = {
            group: [None] * found.previous_index + list(found.entries)
            for group, found in self.restored.items()
        }
        self.logs = [self.snapshot()]
        self.acknowledged = 0
        self.submitted = dict.fromkeys(self.log, 0)

    def snapshot(self):
        return {group: tuple(log) for group, log in self.log.items()}

    def submit(self, group):
        """Append some entries. The first write of a process may truncate uncommitted ones."""
        if self.over:
            return
        log, random, cut = self.log[group], self.random, 0
        self.submitted[group] += 1
        kept = max(self.applied if group == ONE else 0, self.restored[group].hard_state.commit)
        if self.submitted[group] == 1 and len(log) > kept and random.random() < 0.5:
            cut = random.randint(kept + 1, len(log))
            del log[cut - 1 :]
        size = random.choice((1, 1, 2, 5, 70))
        fresh = entries(len(log) + 1, len(log) + size, self.term, random.randbytes(40))
        log.extend(fresh)
        self.logs.append(self.snapshot())
        number, last = len(self.logs) - 1, len(log)

        def done():
            assert self.acknowledged == number - 1, "acknowledged out of order"
            self.acknowledged = number
            if group == ONE:
                for index in range(self.applied + 1, last + 1):
                    self.state.write(rows_changed_by(index), index)
                self.applied = last

        hard_state = state(self.term, commit=kept)
        self.writer.submit(group, write(*fresh, hard_state=hard_state, cut=cut), done)

    def work(self, seconds, writes):
        """Run for this time, with writes at random moments."""
        for _ in range(writes):
            due_ns = self.event_queue.now_ns + self.random.randrange(int(seconds * 1e9))
            group = self.random.choice((ONE, TWO))
            self.event_queue.at(due_ns, lambda group=group: self.submit(group))
            if self.random.random() < 0.3:
                self.event_queue.at(due_ns, self.flush)
            if self.random.random() < 0.1:
                self.event_queue.at(due_ns, self.checkpoint_state)
            if self.random.random() < 0.1:
                self.event_queue.at(due_ns, self.compact)
            if self.random.random() < 0.1:
                self.event_queue.at(due_ns, self.copy)
        self.event_queue.run(seconds)

    @property
    def over(self):
        """True if no more writes are to come."""
        return self.dead or self.failed

    @property
    def failed(self):
        """True if a sync has failed."""
        return any(isinstance(error, StoragePoisoned) for error in self.told)

    def flush(self):
        if not self.over:
            self.state.flush()

    def retry(self):
        """Try again after space was freed."""
        if not self.over:
            self.writer.retry()
            self.state.flush()

    def checkpoint_state(self):
        index = self.state.applied_index
        if not self.over:
            self.state_worker.submit(
                self.state._checkpoint, lambda outcome: self.state._checkpointed(outcome, index)
            )

    def compact(self):
        if not self.over and self.state.durable_index:
            self.writer.compact(ONE, self.state.durable_index)

    def copy(self):
        if not self.over and not self.state.is_copying:
            self.state.snapshot(self.look_at_copy)

    def look_at_copy(self, copy):
        """Check that a copy contains the state at its index, unless the disk was full."""
        if self.over or isinstance(copy, WorldError):
            return
        connection = self.disk.connect(copy.name, readonly=True)
        connection.execute("PRAGMA locking_mode = EXCLUSIVE").fetchall()
        found = connection.execute("SELECT * FROM runs ORDER BY run, number").fetchall()
        connection.close()
        assert found == rows_at(copy.image.index)
        self.copied += 1
        copy.discard()

    def crash(self, *, power_cut):
        """The device for the next process, after this one has cleaned up as far as it can."""
        self.durable_index = self.state.durable_index if power_cut else self.state.applied_index
        survivor = self.disk.crash(power_cut=power_cut)
        promised = (self.acknowledged, self.durable_index)
        self.end()
        self.acknowledged, self.durable_index = promised
        return survivor

    def end(self):
        self.dead = True
        self.writer.close()
        self.state.cancel_snapshot()
        self.state_worker.close()
        self.state.close()
        self.disk.close()

    def check_next(self, after):
        """Check that ``after``, the next process, found everything that was promised."""
        assert after.identity == self.identity
        found = {group: restored.entries for group, restored in after.restored.items()}
        first = {group: restored.first_index for group, restored in after.restored.items()}
        assert found in [
            {group: log[first[group] - 1 :] for group, log in logs.items()}
            for logs in self.logs[self.acknowledged :]
        ], f"from {first} on"
        assert after.state.applied_index >= self.durable_index
