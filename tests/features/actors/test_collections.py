"""``Map`` and ``Log`` act like a dict and a list, and touch only the rows that they need."""

import copy
import sys
import threading
from dataclasses import dataclass, field
from random import Random

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

import flowactor as fa
from flowactor.machine.actors.map_keys import pack_key, unpack_key
from flowactor.machine.actors.rows import LAYOUT, ActorRows
from flowactor.machine.actors.state_rows import StateRows
from flowactor.machine.commands import EndMessage
from flowactor.machine.history import HistoryJournal
from flowactor.machine.rows.overlay import RowOverlay
from flowactor.machine.rows.run_records import RunRecords
from flowactor.workflow import definition_of
from flowactor.workflow.keyed.collections import UnreadableState
from flowactor.workflow.keyed.state import ActorObject
from tests.machine.rows import Rows

BEGUN, MOVED = threading.Event(), threading.Event()


@fa.actor
@dataclass
class Books:
    left: fa.Map[int, list[int]] = field(default_factory=fa.Map)
    right: fa.Map[int, list[int]] = field(default_factory=fa.Map)

    @fa.update
    def fill(self) -> None:
        self.left.update({number: [1] for number in range(500)})

    @fa.update
    def move(self) -> None:
        self.left[0] += self.left.pop(499)

    @fa.query
    def total(self) -> int:
        BEGUN.set()
        MOVED.wait(30)
        return sum(map(sum, self.left.values()))


APP = fa.App([Books])


class Store:
    """Committed rows, and an owner that is some messages ahead of them."""

    def __init__(self):
        overlay = RowOverlay(Rows())
        self.rows = ActorRows(overlay, RunRecords(overlay, HistoryJournal(b"")))
        self.ahead, self.pages = [], 0
        self.owner = StateRows(self.read)

    def read(self, start):
        self.pages += 1
        return self.rows.page("run", start)

    def begin(self):
        self.actor = ActorObject(definition_of(Books), "key", self.owner)
        return self.actor.instance

    def end(self):
        writes, cleared = self.actor.changes()
        self.ahead.append(EndMessage(1, "", 1, tuple(cleared), tuple(writes.items())))
        self.owner.apply(self.ahead[-1])
        return writes

    def commit(self):
        for end in self.ahead:
            gone = [
                (key, b"")
                for key, _ in self.rows.between("run", b"", b"\xff")
                if key.startswith(end.cleared)
            ]
            for key, value in (*gone, *end.writes):
                self.rows.put("run", key, value)
        self.ahead, self.pages, self.owner = [], 0, StateRows(self.read)


def change(books, what, key):
    if what < 10:
        books.left[key] = [what]
    elif what < 14:
        books.left.pop(key, None)
    elif what < 18:
        books.left.get(key, []).append(what)
    elif what == 18:
        books.left, books.right = books.right, books.left
    elif key % 2:
        books.left.clear()
    else:
        books.right = copy.deepcopy(books.left)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(5))
def test_a_map_is_a_sorted_dict(seed, monkeypatch):
    """Over messages that fail, that are not committed yet, and over new owners."""
    monkeypatch.setattr("flowactor.machine.actors.rows.ACTOR_PAGE_ROWS", 3)
    rng, store, kept = Random(seed), Store(), Books({}, {})
    for _ in range(150):
        books, model = store.begin(), copy.deepcopy(kept)
        for _ in range(rng.randrange(5)):
            action = (rng.randrange(20), rng.randrange(-12, 12))
            change(books, *action)
            change(model, *action)
        assert (len(books.left), len(books.right)) == (len(model.left), len(model.right))
        if rng.random() < 0.3:
            assert list(books.left.items()) == sorted(model.left.items())
        if rng.random() < 0.8:
            store.end()
            kept = model
        if rng.random() < 0.3:
            store.commit()


def test_only_used_entries_are_read_and_written():
    """Also to find the first one, as a queue does."""
    store = Store()
    store.begin().fill()
    store.end()
    store.commit()
    store.owner.get(b"")  # an owner gets the first page at once
    books = store.begin()
    books.left[300] += books.left[next(iter(books.left))]
    assert (len(store.end()), store.pages) == (1, 2)


def calls_during(function):
    """The number of calls of Python functions and of methods in C."""
    events = []
    sys.setprofile(lambda _frame, event, _argument: events.append(event))
    try:
        function()
    finally:
        sys.setprofile(None)
    return events.count("call") + events.count("c_call")


@pytest.mark.parametrize("first", [-1000, 0])
def test_a_priority_queue_does_not_revisit_the_entries_that_it_has_taken(first):
    """Taking an entry is as cheap after 400 others, also if urgent entries keep arriving."""
    store = Store()
    store.begin().fill()
    store.end()
    queue = store.begin().left

    def take(count):
        for _ in range(count):
            queue[-1] = []
            assert queue.popitem() == (-1, [])
            del queue[next(queue.keys_from(first))]

    take(2)
    early = calls_during(lambda: take(5))
    take(400)
    assert calls_during(lambda: take(5)) == early
    assert list(queue) == list(range(412, 500))


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("stored", [0, 12])
def test_iterations_among_changes(seed, stored):
    """An iteration yields the keys that were stored or present at its start, and still exist."""
    rng, store = Random(seed), Store()
    store.begin().left.update({key: [] for key in range(stored)})
    store.end()
    entries = store.begin().left if stored else fa.Map()
    model, iterations = set(range(stored)), []
    for _ in range(200):
        key, action = rng.randrange(-3, 15), rng.randrange(6)
        if action == 0:
            entries[key] = []
            model.add(key)
        elif action == 1 and model:
            assert entries.popitem()[0] == min(model)
            model.remove(min(model))
        elif action == 2:
            entries.pop(key, None)
            model.discard(key)
        elif action == 3 or iterations:
            if action == 3:
                first = rng.choice((-3, 4))
                candidates = sorted(x for x in {*model, *range(stored)} if x >= first)
                iterations.append(
                    (entries.keys_from(first), filter(model.__contains__, candidates))
                )
            actual, expected = iterations[-1] if action == 3 else rng.choice(iterations[-3:])
            assert next(actual, None) == next(expected, None)


def test_keys_have_the_declared_type():
    """A message cannot add another. The check of a deployment finds stored ones, which work on."""

    @fa.actor
    @dataclass
    class Renamed:
        left: fa.Map[str, list[int]] = field(default_factory=fa.Map)

        @fa.update
        def fill(self) -> None: ...

    fa.App([Renamed])  # resolves its types
    store = Store()
    store.begin().left["1"] = []
    with pytest.raises(fa.InvalidInput, match=r"Books.left\['1'\]: the key is str, not int"):
        store.end()
    store.begin().fill()
    store.end()
    with pytest.raises(UnreadableState, match=r"Renamed.left\[0\]: the key is int, not str"):
        ActorObject(definition_of(Renamed), "key", store.owner).read_entries()
    store.actor = ActorObject(definition_of(Renamed), "key", store.owner)
    assert sum(map(len, store.actor.instance.left.values())) == 500
    assert store.end().keys() == {LAYOUT}


@pytest.mark.long
@given(
    st.lists(
        st.tuples(
            st.text("\0\1a€"),
            st.lists(st.integers(-(2**64), 2**64), max_size=3).map(tuple),
            st.binary(max_size=4),
            st.uuids(),
        ),
        max_size=5,
    )
)
def test_keys_keep_their_order(keys):
    """Bytes sort as the keys do, and give them back."""
    assert list(map(unpack_key, sorted(map(pack_key, keys)))) == sorted(keys)


def test_a_log_loses_its_beginning():
    """Indexes count from the oldest value that is left."""
    log = fa.Log("abc")
    log.drop(2)
    log.append("d")
    assert (list(log), log[-1], log[:1], repr(log)) == (["c", "d"], "d", ["c"], "Log(['c', 'd'])")


@pytest.mark.long
async def test_a_slow_query_sees_one_state(tmp_path):
    """With real threads: an update ends between two pages that a query reads."""

    async def move():
        await trio.to_thread.run_sync(BEGUN.wait, 30)
        await books.update(Books.move)
        MOVED.set()

    async with (
        fa.Node(APP, fa.NodeConfig(data=tmp_path, bootstrap=True)) as node,
        trio.open_nursery() as nursery,
    ):
        books = node.client.get_actor(Books, "key")
        await books.update(Books.fill)
        nursery.start_soon(move)
        assert await books.query(Books.total) == 500
        assert MOVED.is_set()
