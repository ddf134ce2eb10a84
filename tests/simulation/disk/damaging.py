"""Small logs to damage, and what a starting node finds in them."""

from random import Random

from flowactor.errors import StorageCorrupt
from flowactor.simulation.disk.damage import WAL_FILE, _guarded_wal_bytes
from flowactor.storage import LogStore
from flowactor.storage.faults import KEEP
from tests.simulation.disk.building import (
    EVERYTHING,
    ONE,
    TWO,
    entries,
    found_on,
    make_device,
    make_disk,
    state,
    write,
)
from tests.storage.building import change, members

MAIN_FILE = "log.db"


def closed_log(seed=1, *, converted=False):
    """(device, last index of each group). Everything is in the main file.

    The file has a tree with several leaves, a long entry with overflow pages, and pages freed by
    compaction. Payloads are short, so most bits belong to row structures. No commit index covers
    the end of the logs.
    """
    random, device = Random(seed), make_device(seed)
    disk = make_disk(device)
    store = LogStore.open(disk)
    if converted:
        list(store.convert())
    store.found(ONE, members(1, 2, 3))
    last = {ONE: 0, TWO: 0}
    for number in range(24):
        writes = []
        for group, before in last.items():
            is_long = number == 2
            after = last[group] = before + (1 if is_long else random.choice((1, 2, 5, 9)))
            size = 5000 if is_long else random.choice((0, 3))
            fresh = entries(before + 1, after, data=random.randbytes(size))
            if number % 6 == 4:
                fresh = (*fresh[:-1], change(after, number))
            writes.append((group, write(*fresh, hard_state=state(commit=1))))
        store.persist(writes)
    store.compact(ONE, 12)
    store.close()
    disk.close()
    return device, last


def look(device, last):
    """What a starting node finds without changing the device, and what the next one finds after
    some work.
    """
    found = []
    disk = make_disk(device.copy(Random(0)))
    try:
        for go_on in (True, False):
            store = LogStore.open(disk)
            try:
                for group, index in last.items():
                    start = store._tail(group).start.index
                    found.append(store.recover(group, start, EVERYTHING))
                    found.append(store.read(group, start + 1, index, EVERYTHING))
                    found.extend(store.snapshot_at(group, at) for at in (start, index))
                    if go_on:
                        fresh = entries(index + 1, index + 30, data=bytes(200))
                        store.persist([(group, write(*fresh, hard_state=state(commit=index)))])
            finally:
                store.close()
    finally:
        disk.close()
    return found


def outcome(right, see, *arguments, before=None):
    """Classify a start on a damaged device, as seen by ``see``: the ``right`` result, a report, or
    the result ``before`` the last write if that one is damaged.
    """
    try:
        found = see(*arguments)
    except StorageCorrupt as error:
        return "reported" if KEEP in str(error) else "reported without advice"
    assert found in (right, before or right)
    return "harmless"


def flipped(device, name, bit):
    """Flip a bit of a file. A second call restores it."""
    device.files[name].content[bit // 8] ^= 1 << bit % 8
    return device


def killed_log(seed, *, checkpoint_at=()):
    """A device whose process was killed after some acknowledged writes, which are still in the
    WAL.
    """
    random, device = Random(seed), make_device(seed)
    disk = make_disk(device)
    store = LogStore.open(disk)
    last = {ONE: 0, TWO: 0}
    for number in range(12):
        writes = []
        for group, before in last.items():
            after = last[group] = before + random.choice((1, 2, 5))
            fresh = entries(before + 1, after, data=random.randbytes(60))
            writes.append((group, write(*fresh, hard_state=state(commit=after))))
        store.persist(writes)
        if number in checkpoint_at:
            store.checkpoint()
    survivor = disk.crash(power_cut=False)
    store.close()
    disk.close()
    return survivor


def guarded_bits(device):
    """Number of WAL bits before the last transaction."""
    return 8 * _guarded_wal_bytes(device.files)


def without_last_write(device):
    """What is found without the last transaction of the WAL."""
    copy = device.copy(Random(0))
    del copy.files[WAL_FILE].content[guarded_bits(device) // 8 :]
    return found_on(copy)
